# shellcheck shell=bash
# What the scripts of this directory share. They run in the repository root, on a Debian-like
# machine. A function that cannot install something ends the script: a missing tool never skips a
# test.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit 2

# Programs and results that later runs use again.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/redis-rust
export PATH=$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin

die() {
    echo "$0: $*" >&2
    exit 2
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

apt_get() {
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=600 "$@" >&2
}

# apt_install COMMAND=PACKAGE...
# Installs each package whose command is missing. In place of a command, the path of a file works.
apt_install() {
    local pair missing=()
    for pair in "$@"; do
        case $pair in
            /*) [ -e "${pair%%=*}" ] ;;
            *) command -v "${pair%%=*}" >/dev/null ;;
        esac || missing+=("${pair#*=}")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    apt_get update
    without_services apt_get install -y --no-install-recommends "${missing[@]}" ||
        die "cannot install ${missing[*]}"
}

# Runs a command, during which Debian's packages start no service (see invoke-rc.d(8)).
without_services() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        trap 'as_root rm -f $policy' EXIT
        printf '#!/bin/sh\nexit 101\n' | as_root tee $policy >/dev/null && as_root chmod +x $policy
    fi
    "$@"
)

# conda_install NAME SPEC...
# Installs packages of conda-forge. Their programs are in $cache/conda/NAME/bin afterwards.
conda_install() {
    local prefix=$cache/conda/$1
    shift
    [ "$(cat "$prefix/installed" 2>/dev/null)" = "$*" ] && return 0
    command -v micromamba >/dev/null || die "install micromamba, which is needed for $*"
    rm -rf "$prefix"
    timeout 900 micromamba create --yes --quiet --override-channels --channel conda-forge \
        --prefix "$prefix" "$@" >&2 || die "cannot install $*"
    echo "$*" >"$prefix/installed"
}

install_toolchain() {
    command -v cargo >/dev/null || die "install Rust, see https://rustup.rs"
    apt_install cc=gcc /usr/include/stdio.h=libc6-dev make=make
}

# Prints the path of the server to test: REDIS_RUST_BINARY, or else a new release build.
release_server() {
    [ -n "${REDIS_RUST_BINARY:-}" ] || cargo build --locked --release >&2 || return
    realpath -e "${REDIS_RUST_BINARY:-${CARGO_TARGET_DIR:-target}/release/redis-rust}"
}

# install_helm [MAJOR_VERSION]
# Makes `helm` run that version, by default 4.
# shellcheck disable=SC2120 # The argument is optional.
install_helm() {
    local version=${1:-4}
    conda_install "helm-$version" "kubernetes-helm=$version"
    PATH=$cache/conda/helm-$version/bin:$PATH
}

install_seaweedfs() {
    [ -n "${SEAWEEDFS:-}" ] || conda_install seaweedfs seaweedfs=4.18
    export SEAWEEDFS=${SEAWEEDFS:-$cache/conda/seaweedfs/bin/weed}
}

# Sets REDIS_8, VALKEY_9 and SEAWEEDFS to the paths of these servers, unless they are set already.
install_peers() {
    [ -n "${REDIS_8:-}" ] || conda_install redis-8 redis-server=8.8
    [ -n "${VALKEY_9:-}" ] || conda_install valkey-9 valkey-server=9.1
    install_seaweedfs
    export REDIS_8=${REDIS_8:-$cache/conda/redis-8/bin/redis-server}
    export VALKEY_9=${VALKEY_9:-$cache/conda/valkey-9/bin/valkey-server}
    { "$REDIS_8" --version && "$VALKEY_9" --version; } >/dev/null || die "a peer does not run"
}

export PATH=$PATH:$cache/tools/usr/bin

# install_from_prometheus prometheus|promtool
# Takes the program out of its package, which would also set up a service. Debian 12 has promtool
# only in the package of the server.
install_from_prometheus() (
    command -v "$1" >/dev/null && return 0
    apt_get update
    downloads=$(mktemp -d)
    trap 'rm -rf "$downloads"' EXIT
    mkdir -p "$cache/tools" && cd "$downloads" &&
        { apt-get download "$1" || apt-get download prometheus; } >/dev/null 2>&1 &&
        dpkg-deb --fsys-tarfile prom*.deb | tar -x -C "$cache/tools" "./usr/bin/$1"
)

install_for_tcl_tests() {
    apt_install tclsh=tcl redis-cli=redis-tools redis-server=redis-server openssl=openssl \
        ip=iproute2 python3=python3 pip3=python3-pip npm=npm chromium=chromium
    install_from_prometheus promtool || die "cannot install promtool"
}
