# All programs of the fleet: bash program.sh STAGE [ARGUMENT ...]
# A model starts with its generation, and the later generation wins. A state starts with the number of its training jobs.
set -eu
LC_ALL=C
. "$(dirname "$0")/workload.sh"
stage=$1
shift

faults=${PROGRAMS_LOG%/*}/$MACHINE

read_slowdown() {
    slowdown=1 speedup=1
    [ ! -s "$faults.slowdown" ] || read -r slowdown < "$faults.slowdown"
    [ "$stage" != selfplay ] || [ ! -s "$faults.speedup" ] || read -r speedup < "$faults.speedup"
}

# sleep_and_record MILLISECONDS GAMES [GAMES_FILE ...]: records the start of this program and, unless it is killed, its end.
sleep_and_record() {
    read_slowdown
    echo "start $RINGRIFT_JOB_ID $$ $EPOCHREALTIME $MACHINE $stage $(($1 * slowdown / speedup)) $2" >> "$PROGRAMS_LOG"
    echo "version $RINGRIFT_JOB_ID $$ $EPOCHREALTIME $version" >> "$PROGRAMS_LOG"
    for file in "${@:3}"; do
        read -r job _ < "$file"
        echo "read $RINGRIFT_JOB_ID $$ $EPOCHREALTIME $job" >> "$PROGRAMS_LOG"
    done
    trap 'echo "end $RINGRIFT_JOB_ID $$ $EPOCHREALTIME" >> "$PROGRAMS_LOG"' EXIT
    for part in {1..10}; do
        read_slowdown
        sleep "$(($1 * slowdown / speedup))e-4"
        echo "part $part of 10"
        [ "$stage" != training ] || echo "step $part loss 0.$((99 - part))"
    done
}

# print_summary GAMES: a game has 20 to 60 moves, a tenth of the games are drawn, and the first seat wins half of them.
print_summary() {
    moves=0 results=(0 0 0)
    for ((game = 0; game < $1; game++)); do
        roll=$((RANDOM % 10))
        ((moves += 20 + RANDOM % 41, ++results[roll < 1 ? 0 : roll < 6 ? 1 : 2]))
    done
    [ "$has_one_move_games" = no ] || moves=$1
    echo "$moves moves, ${results[0]} drawn, wins by seat ${results[1]}:${results[2]}"
}

# write_file PATH HEADER BYTES
write_file() {
    { echo "$2 $RINGRIFT_JOB_ID"; head -c "$3" /dev/urandom; } > "$1"
}

if [ -e "$faults.broken" ]; then
    sleep_and_record 3000 0
    echo "RuntimeError: No CUDA GPUs are available" >&2
    exit 1
fi

case $stage in
initial)
    sleep_and_record 0 0
    write_file "$1/model" 0 "$model_bytes"
    ;;
selfplay)
    [ "$(stat -Lc %s "$3")" -gt "$model_bytes" ]
    has_one_move_games=no
    [ ! -e "$faults.one-move" ] || has_one_move_games=yes
    sleep_and_record $((start_ms + $2 * game_ms)) "$2"
    print_summary "$2"
    seq -f "$RINGRIFT_JOB_ID %0${game_bytes}g" "$2" > "$1/games"
    ;;
training)
    generation=0
    [ ! -e "$2/state" ] || read -r _ generation _ < "$2/state"
    sleep_and_record "$training_ms" 0 "${@:3}"
    write_file "$1/model" $((generation + 1)) "$model_bytes"
    write_file "$2/state" "trainings $((generation + 1))" "$state_bytes"
    ;;
command | item)
    sleep_and_record "$1" 0
    ;;
match)
    generation_a=-1 generation_b=-1
    [ ! -f "$1" ] || read -r generation_a _ < "$1"
    [ ! -f "$2" ] || read -r generation_b _ < "$2"
    sleep_and_record $((start_ms + $3 * game_ms)) 0
    wins=$((generation_a > generation_b ? $3 - $3 / 5 : $3 / 5))
    echo "$wins won, $(($3 - wins)) lost, 0 drawn"
    ;;
esac
