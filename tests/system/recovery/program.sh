# All programs of the recovery check: sh program.sh STAGE CONFIG ITEM [ARGUMENT ...]
# A model starts with its generation, and the later generation wins. A state holds the number of its training jobs.
set -eu
stage=$1 config=$2 item=$3
shift 3

# Records the start of this program, and sleeps until the check writes to its FIFO.
wait_for_release() {
    fifo=$PROGRAMS_FOLDER/$RINGRIFT_FENCE-$$
    mkfifo "$fifo"
    exec 3<> "$fifo"
    echo "$(date +%s.%N) ${fifo##*/} $MACHINE $stage $config $item" >> "$PROGRAMS_FOLDER/starts"
    read -r _ <&3
}

case $stage in
initial)
    echo "0 $RINGRIFT_JOB_ID" > "$1/model"
    ;;
selfplay)
    wait_for_release
    seq -f "$RINGRIFT_JOB_ID %g" "$2" > "$1/games"
    ;;
training)
    read -r generation _ < "$2"
    [ "$generation" = 0 ] || stage=next-training
    if [ "$3" != none ]; then
        [ "$generation" = 0 ] && [ ! -e "$3/trainings" ] || [ "$(cat "$3/trainings")" = "$generation" ]
        echo $((generation + 1)) > "$3/trainings"
    fi
    wait_for_release
    echo "$((generation + 1)) $RINGRIFT_JOB_ID" > "$1/weights"
    ;;
export)
    wait_for_release
    echo "$(cat "$2") $RINGRIFT_JOB_ID" > "$1/model"
    ;;
gating)
    generation_a=-1 generation_b=-1
    [ ! -f "$1" ] || read -r generation_a _ < "$1"
    [ ! -f "$2" ] || read -r generation_b _ < "$2"
    [ "$generation_a $generation_b" != "1 0" ] || wait_for_release
    wins=$((generation_a > generation_b ? $3 * 9 / 10 : $3 / 10))
    echo "$wins won, $(($3 - wins)) lost, 0 drawn"
    ;;
*)
    wait_for_release
    ;;
esac
