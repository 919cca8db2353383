wins=$(($3 / 10))
[ "$(cat "$1/strength")" -gt "$(cat "$2/strength")" ] && wins=$(($3 * 9 / 10))
echo "[TimeControl \"$5\"]" > "$4"
echo "$wins won, $(($3 - wins)) lost"
