"""The lines that a sweep refuses, and the models that a line names."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.text.shell_lines import MODEL_REFERENCE, describe_invalid_line, insert_input_paths

STATE_CHANGES = r"""
export RATE=0.01
export A="x; y" B='p && q'  # the rates
export PATH=$(dirname "$(pwd)")/bin:${PATH}
RATE=0.01
A=1 B="two words"
SEEDS=(1 2 3)
NOW=`date +%s`
A=a\ b
A='x\'
cd
cd "my runs" || exit 1
cd src && export A=1;
pushd src > /dev/null 2>&1
source ~/.bashrc
. .venv/bin/activate
set -euo pipefail
unset CUDA_VISIBLE_DEVICES
conda activate go
module load cuda/12.1
ulimit -n 4096
umask 022
alias py=python3
shopt -s globstar
declare -A rates
train() { python train.py "$@"; }
function train { python train.py; }
""".strip().split("\n")
COMMANDS = r"""
cd x && python y.py
cd x; ./run
cd x&&./run
cd "a#b" && ./run
cd a#b && ./run
A=1 prog
A="x y" B=$(date) prog --a=1
A='x\' ./run
A="it's" ./run 'x'
A=1 "./my program"
A=$((1 + 2)) ./run
A=1; echo $A
A=${#B} ./run
export A=1 && ./run
source env.sh && python train.py
set -e; false
set > variables.txt
source report.sh > report.txt
source report.sh | tee log
export -p
ulimit -n
(cd x && ./run)
{ cd x; ./run; }
f() { ./run; }; f
cdo merge a b
setup --a=1
./source x
conda run -n go python train.py
for A in 1 2; do ./run $A; done
true
exit 3
cd x; exit 3
cd 'unclosed
""".strip().split("\n")


@pytest.mark.parametrize("line", STATE_CHANGES)
def test_a_line_that_only_changes_its_shell_is_refused(line: str):
    assert describe_invalid_line(line)


@pytest.mark.parametrize("line", [*COMMANDS, "cd x # first\n./run"])
def test_a_line_that_runs_a_program_is_accepted(line: str):
    assert not describe_invalid_line(line)


def test_only_references_to_models_are_replaced():
    others = """${model:go/g3} ${x} {a,b} '{print $1}' f"{model:>10}" {model} {model:go/../x}"""
    line = f'play {{model:go/g3}} "{{model:go/wide/g1:.bin.gz}}" {others}'
    names = [match["input"] for match in MODEL_REFERENCE.finditer(line)]
    assert insert_input_paths(line, names, Path("/job")) == (
        f'play /job/inputs/model:go/g3 "/job/inputs/model:go/wide/g1:.bin.gz" {others}'
    )
    assert insert_input_paths(line, [], Path("/job")) == line
