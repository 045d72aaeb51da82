#!/usr/bin/env bash
# Lints the Python, shell, JavaScript and TypeScript files that were added after b303d338, and checks the types of
# those that are no tests. Clippy checks Rust while CI builds it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

# Files of this commit are older than the checks, also after a move.
baseline=b303d338
tests='(^|/)tests?/|(^|/)test_|\.test\.|^zombienet/js/'
# scripts/typescript.sh checks the types of these, with the settings of their packages.
packaged='^(node/js/src|relay/web/src)/'

git cat-file -e "$baseline" || die "the repository has no commit $baseline" "git fetch --unshallow gets the whole history."
python=()
python_sources=()
shell=()
scripts=()
script_sources=()
while IFS= read -r -d '' file; do
    case "$file" in
        *.py)
            python+=("$file")
            [[ $file =~ $tests ]] || python_sources+=("$file")
            ;;
        *.js | *.[cm]js | *.ts | *.tsx)
            scripts+=("$file")
            [[ $file =~ $tests|$packaged ]] || script_sources+=("$file")
            ;;
        *.sh) shell+=("$file") ;;
        *) ! grep -aqE '^#!.*[/ ](ba)?sh$' <(head -n 1 "$file") || shell+=("$file") ;;
    esac
done < <(git diff -z --name-only --find-renames --diff-filter=A "$baseline" && git ls-files -z --others --exclude-standard)

scripts/setup.sh --lint --npm
# The examples import its types. Other steps may be building it.
(cd node/js && flock . npm run --silent build)
PATH="$NSN_CACHE/lint/bin:$PWD/node/js/node_modules/.bin:$PATH"

status=0

# Runs a command on the files in the array with the name $1, if there are any.
check() {
    local -n files=$1
    shift
    say "$1: ${#files[@]} files"
    [ ${#files[@]} = 0 ] || "$@" "${files[@]}" || status=1
}

check python ruff check --no-cache --line-length 120 --select E,W,F,I,B,UP
check python_sources mypy --strict --follow-imports silent --allow-untyped-calls --cache-dir "$NSN_CACHE/lint/mypy"
check shell shellcheck --external-sources
check scripts eslint --config node/js/eslint.added.js --max-warnings 0
check script_sources tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --module nodenext --target esnext \
    --typeRoots node/js/node_modules/@types --types node
exit $status
