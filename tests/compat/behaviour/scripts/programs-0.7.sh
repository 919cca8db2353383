# Job programs that need 0.7.0.
# cluster: cpu_slots=1
run_program sync-stdout '"stdio": "files"'
run_program tell-stdout '"stdio": "files"'
run_program reopen-stdout '"stdio": "files"'
run_program exit-early '"stdio": "files"'
run_program redirect-stdout '"stdio": "pipes"'
ringrift-node logs redirect-stdout  # output
# Lines are counted after decompression, without blank lines, and with a last line that has no newline.
printf 'first\n\nsecond\nthird' | compress_zstd > games.zst
ringrift-node settings set template/compressed '{"argv": ["cp", "'"$HOME"'/games.zst", "{out}"],
  "outputs": [{"glob": "*.zst", "kind": "games", "count": "lines", "unit": "games"}]}'
add_single_attempt complete-output compressed
truncate --size -4 games.zst && add_single_attempt truncated-output compressed
