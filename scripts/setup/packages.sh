# shellcheck shell=bash
# Finds out which packages of packages.txt are missing. Installs them with apt, or names them on other systems.

# Packages whose servers only tests run.
servers=(coturn miniupnpd tayga caddy nginx varnish prometheus prometheus-node-exporter prometheus-alertmanager)

# Whether the probe $1 of packages.txt succeeds.
is_installed() {
    # Servers are in sbin, which may not be in the PATH of a user.
    local PATH="$PATH:/usr/sbin:/sbin"
    local name=${1#*:}
    case "$1" in
        *\|*) is_installed "${1%%|*}" || is_installed "${1#*|}" ;;
        lib:*) pkg-config --exists "$name" 2>/dev/null ;;
        python:*) python3 -c "import $name" 2>/dev/null ;;
        deb:*) ! have dpkg-query || [[ $(dpkg-query --status "$name" 2>/dev/null) == *"ok installed"* ]] ;;
        *) have "$name" ;;
    esac
}

# Prints the missing packages of the groups $2... on one line, by their names in the distribution $1.
missing_packages() {
    local distribution=$1
    shift
    local groups probe group
    local -A names
    while read -r groups probe 'names[debian]' 'names[fedora]' 'names[arch]'; do
        for group in "$@"; do
            if [[ ,$groups, == *,$group,* && ${names[$distribution]} != - ]] && ! is_installed "$probe"; then
                echo "${names[$distribution]}"
            fi
        done
    done <scripts/setup/packages.txt | sort -u | paste -sd ' '
}

# Whether apt's lists have a version of the package $1.
apt_knows() {
    [[ $(LC_ALL=C apt-cache policy "$1" 2>/dev/null) =~ Candidate:\ [0-9] ]]
}

# Prints the packages $@ on one line, and of alternatives the first that apt knows.
apt_names() {
    local name
    for name in "$@"; do
        if [[ $name == *\|* ]] && ! apt_knows "${name%|*}" && apt_knows "${name#*|}"; then
            echo "${name#*|}"
        else
            echo "${name%|*}"
        fi
    done | paste -sd ' '
}

# Updates apt's lists, once in a run. Old lists name versions that the server no longer has.
apt_update() {
    [ -z "${is_apt_updated:-}" ] || return 0
    is_apt_updated=yes
    attempt "apt-get update" as_root apt-get update || true
}

# Whether this user can install the package $1 with apt.
apt_offers() {
    have apt-get && can_be_root "installing $1" && apt_update && apt_knows "$1"
}

# Installs packages without starting their servers. Debian starts servers after installing them and at each
# boot. So their systemd units are masked first. Servers that were installed before are not changed.
apt_install() {
    local packages name
    can_be_root "installing packages" ||
        die "packages are missing, and only root can install them" \
            "Ask an administrator to run this, then run your command again: apt-get install $(apt_names "$@")"
    apt_update
    read -ra packages <<<"$(apt_names "$@")"

    step "installing packages (a minute or two): ${packages[*]}"
    for name in "${servers[@]}"; do
        [[ " $* " != *" $name "* ]] || ! have systemctl ||
            as_root systemctl mask "$name.service" >/dev/null 2>&1 ||
            die "the service $name could not be masked, so installing it would start it"
    done
    # A new machine often updates itself at first, and holds the lock meanwhile.
    without_services quietly "apt-get install" as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -oDPkg::Lock::Timeout=600 "${packages[@]}" ||
        die "the packages could not be installed" "See the output above. Debian 12 and later have all of them."
}

# Runs a command while init scripts cannot start services, which policy-rc.d forbids with exit status 101.
# It is a subshell, whose exit trap removes that file in any case. An existing policy-rc.d is kept.
without_services() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        trap 'as_root rm -f $policy' EXIT
        trap 'exit 130' INT TERM
        printf '#!/bin/sh\nexit 101\n' | as_root tee $policy >/dev/null
        as_root chmod 755 $policy
    fi
    "$@"
)

# Installs the missing packages of the groups $@.
system_packages() {
    if have apt-get; then
        # docker-compose recommends Docker's engine, which no test needs.
        local group
        local others=()
        for group in "$@"; do
            [ "$group" = package ] || others+=("$group")
        done
        debian_packages "$(missing_packages debian "${others[@]}")"
        [[ " $* " != *" package "* ]] || debian_packages "$(missing_packages debian package)" --no-install-recommends
        return
    fi

    local debian fedora arch
    debian=$(missing_packages debian "$@")
    [ -n "$debian" ] || return 0

    fedora=$(missing_packages fedora "$@")
    arch=$(missing_packages arch "$@")
    local advice="  Debian calls them: $debian"
    [ -z "$fedora" ] || advice+=$'\n'"  Fedora: sudo dnf install $fedora"
    [ -z "$arch" ] || advice+=$'\n'"  Arch:   sudo pacman -S --needed $arch"
    only_list "packages"$'\n'"$advice" ||
        die "packages are missing, and this system has no apt-get" \
            "Install them, then run your command again:"$'\n'"$advice"
}

# Installs the packages on the line $1, if there are any. Further arguments are options of apt-get.
debian_packages() {
    local packages
    read -ra packages <<<"$1"
    [ ${#packages[@]} != 0 ] || return 0
    only_list "packages: $(apt_names "${packages[@]}")" || apt_install "${@:2}" "${packages[@]}"
}
