#!/usr/bin/env bash
# Usage: client/python/tools.sh ARGUMENT...
#
# Runs a Python that has the packages of requirements-dev.txt, as in "tools.sh -m ruff check". The first run installs
# them into a virtual environment in the user's cache. PYTHON_REQUIREMENTS names another file of requirements.
set -euo pipefail

requirements=${PYTHON_REQUIREMENTS:-$(dirname "$0")/requirements-dev.txt}
venv=${XDG_CACHE_HOME:-$HOME/.cache}/chorale/python-$({ cat "$requirements"; python3 --version; } | cksum | cut -d ' ' -f 1)

# Several runs can install at once, so each has its own directory, and only a complete one gets the link.
if [ ! -e "$venv/bin/python" ]; then
  mkdir -p "$(dirname "$venv")"
  own=$(mktemp -d "$venv.XXXXXX")
  trap 'rm -rf "$own"' EXIT
  python3 -m venv "$own" >&2
  "$own/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile -r "$requirements" >&2
  ln -sfn "$own" "$venv"
  trap - EXIT
fi
exec "$venv/bin/python" "$@"
