# Prints 60,000 games (6 MB), and then stores its own log.
yes "win $(printf %0100d 0)" | head -n 60000
echo end
until tail -n 1 stdout.log | grep -q end || [ $SECONDS -gt 30 ]; do sleep 0.1; done
grep win stdout.log > "$1/games.txt"
echo "1 results"
