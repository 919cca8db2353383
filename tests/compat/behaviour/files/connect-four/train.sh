echo "step 1 loss 0.5"
echo $(($(cat "$1") + $2)) > "$3"
