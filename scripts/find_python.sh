#!/bin/sh
# Print the first of some commands that is a Python from 3.OLDEST to 3.NEWEST, or fail with one line.
#
#   find_python.sh OLDEST NEWEST [COMMAND ...]    # by default python3, then python3.NEWEST down to python3.OLDEST
oldest=$1
newest=$2
shift 2
problem="PYTHON=$* is none"
if [ $# -eq 0 ]; then
  problem="the PATH has none"
  set -- python3
  minor=$newest
  while [ "$minor" -ge "$oldest" ]; do
    set -- "$@" "python3.$minor"
    minor=$((minor - 1))
  done
  set -- "$@" python
fi

is_supported() {
  "$@" -c "import sys; sys.exit(not (3, $oldest) <= sys.version_info[:2] <= (3, $newest))" 2>/dev/null
}

for command; do
  if is_supported $command; then # Unquoted, because PYTHON may have arguments.
    echo "$command"
    exit
  fi
done
wanted="3.$oldest"
[ "$oldest" = "$newest" ] || wanted="$wanted to 3.$newest"
echo "error: this target needs Python $wanted, and $problem; get one with \`uv python install 3.$newest\` or" \
  "\`conda create -n gblend python=3.$newest\`, and put it on the PATH or run make PYTHON=/path/to/python" >&2
exit 1
