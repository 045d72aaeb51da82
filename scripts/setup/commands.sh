# shellcheck shell=bash
# Runs the commands of scripts/setup.sh: as root, with their output in a log, or not at all with `--check`.

# Whether missing programs are only listed, and how many were.
check=no
lacks=0

is_checking() {
    [ "$check" = yes ]
}

# Lists $1 as missing and succeeds if this run only checks. Otherwise it fails, and the caller installs $1.
only_list() {
    is_checking || return 1
    say "missing: $1"
    lacks=$((lacks + 1))
}

# Whether `as_root` works without a password. `sudo -v` would ask the first user of a cloud machine for one,
# although that user needs none.
is_root_at_hand() {
    [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null
}

# Whether `as_root` works. $1 names the purpose, in case sudo asks for a password.
can_be_root() {
    is_root_at_hand && return 0
    have sudo || return 1
    say "$1 needs root: sudo may ask for your password"
    sudo true
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Runs a command with its output in a log. If it fails, shows the end of the log. $1 describes the
# command.
quietly() {
    local log="$NSN_SETUP/last.log" what=$1
    shift
    mkdir -p "$NSN_SETUP"
    if ! "$@" >"$log" 2>&1; then
        tail -n 15 "$log" >&2
        say "$what failed; the full output is in $log"
        return 1
    fi
}

# Like `quietly`, for a command that has a fallback. A failure is no error yet, so it is only named.
attempt() {
    local log="$NSN_SETUP/attempts.log" what=$1
    shift
    mkdir -p "$NSN_SETUP"
    "$@" >>"$log" 2>&1 && return 0
    say "$what is not possible here, so setup goes on without it ($log has the reason)"
    return 1
}

# Saves the address $1 as the file $2.
download() {
    curl --fail --silent --show-error --location --connect-timeout 20 --retry 2 --output "$2" "$1"
}

# Whether version $1 is at least version $2.
at_least() {
    [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]
}
