# The project that `init` creates, with its trial runs.
ringrift-node init ~/starter
ringrift-node pause
cd starter && ringrift-node projects add .
ringrift-node configs set connect-four epochs=2
cd starter && echo '# A change.' >> train.py && ringrift-node projects update --no-try
