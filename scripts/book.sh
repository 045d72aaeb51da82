#!/usr/bin/env bash
# Builds the manual as one book with search, from the pages in docs/SUMMARY.md. Prints the path of its index.html.
#
#   scripts/book.sh [DIR]            write the book into DIR [default: ~/.cache/nsn-node/book]
#   scripts/book.sh --markdown DIR   only copy the pages into DIR, with all files that they link to
#
# It fails on a broken link, anchor or image, and on a warning of mdBook. The first run compiles mdBook, which takes
# a few minutes. Later runs take seconds.
set -euo pipefail
here=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' scripts/book.sh
}

absolute() {
    (cd "$here" && realpath -m "$1")
}

stage() {
    scripts/links.py >&2 || die "the pages have faults" "Correct those that are listed above."
    PYTHONPATH=scripts python3 -B scripts/book/stage.py "$@"
}

case "$#:${1:-}" in
    1:-h | 1:--help)
        usage
        exit
        ;;
    2:--markdown)
        stage --markdown "$(absolute "$2")"
        exit
        ;;
    0:) to=$NSN_CACHE/book ;;
    1:[!-]*) to=$(absolute "$1") ;;
    *) die "wrong arguments: $*" "$(usage)" ;;
esac

scripts/setup.sh --build --book
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
stage "$dir/src"
cp docs/book.toml scripts/book/*.{css,js} "$dir/"

# mdBook exits with 0 after a warning.
if ! warnings=$(MDBOOK_LOG=warn "$NSN_BIN/mdbook" build "$dir" 2>&1) || [ -n "$warnings" ]; then
    die "mdBook has found faults" "$warnings"
fi
python3 scripts/book/check_html.py "$dir/book" >&2 || die "the book has broken links" "Correct those that are listed above."

# Only the default folder is emptied. A folder that the caller names may hold other files.
[ $# = 1 ] || rm -rf "$to"
mkdir -p "$to"
cp -r "$dir/book"/* "$to/"
echo "$to/index.html"
