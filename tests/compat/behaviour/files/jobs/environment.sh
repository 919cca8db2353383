for name in JOB_DIR JOB_ID FENCE SPEC; do
    printenv "RINGRIFT_$name" > /dev/null && echo "RINGRIFT_$name is set"
done
echo "threads: $OMP_NUM_THREADS"
echo "greeting: $GREETING"
echo "standard input: $(wc -c) bytes"
echo "working directory: $(realpath --relative-to "$RINGRIFT_JOB_DIR" .)"
echo "output directory: $(realpath --relative-to "$RINGRIFT_JOB_DIR" "$1")"
[ -t 1 ] || echo "no terminal"
echo "1 results"
