seq -f '%g results' 100 | tee stdout.log
