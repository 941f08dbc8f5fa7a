#!/usr/bin/env bash
# Lints the project's scripts: shellcheck for shell, ruff for Python, and mypy for Python outside tests.
#
# It finds scripts by their names and first lines, so a new one needs no registration. scripts/lint-exempt.txt lists older files.
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
export PATH=$cache/tools/linters/bin:$PATH

shell=() python=() typed=()
while IFS= read -r file; do
    [ -f "$file" ] || continue
    first=
    LC_ALL=C IFS= read -r -n 64 first <"$file" || true
    if [[ $file == *.sh || $first =~ ^#!.*sh$ ]]; then
        shell+=("$file")
    elif [[ $file == *.py || $first =~ ^#!.*python ]]; then
        python+=("$file")
        [[ /$file == */tests/* ]] || typed+=("$file")
    fi
done < <(git ls-files --cached --others --exclude-standard | grep -v -x -F -f scripts/lint-exempt.txt)

# At info level, shellcheck guesses which words are meant to be split.
shellcheck --severity=warning "${shell[@]}"
# Without files, these tools would check the whole tree.
[ ${#python[@]} = 0 ] || ruff check --no-cache --quiet "${python[@]}"
[ ${#typed[@]} = 0 ] || mypy --strict --scripts-are-modules --cache-dir "$cache/mypy" --no-error-summary "${typed[@]}"
