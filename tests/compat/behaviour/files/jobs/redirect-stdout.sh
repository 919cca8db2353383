echo "7 results"
echo second > /dev/stdout
echo third > /dev/stdout
