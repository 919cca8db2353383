read_strength() { cat "$1" 2> /dev/null || echo 0; }
wins=$(($3 / 2))
[ "$(read_strength "$1")" -gt "$(read_strength "$2")" ] && wins=$(($3 * 9 / 10))
[ "$(read_strength "$1")" -lt "$(read_strength "$2")" ] && wins=$(($3 / 10))
echo "$wins won, $(($3 - wins)) lost"
