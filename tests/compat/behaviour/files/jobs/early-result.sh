echo "7 results"
yes "$(printf %0100d 0)" | head -n 60000
