# shellcheck shell=bash
# Machines that boot systemd, for service.sh and runbooks.sh. .ci/package-test starts those in new
# namespaces, with a Debian root, an empty directory and an empty cgroup as arguments.
# Machines a to e have the addresses 10.0.0.1 to 10.0.0.5, and f stands for the operator's own.
set -euo pipefail
base=$1 scratch=$2 cgroup=$3
manual=docs/operating
declare -A init=() launcher=() port=() number=([a]=1 [b]=2 [c]=3 [d]=4 [e]=5 [f]=6)
boots=0
members=a=http://a.example:2380,b=http://b.example:2380,c=http://c.example:2380

mount -t tmpfs tmpfs "$scratch"
ip link add switch up type bridge

# Boots machines with empty disks. They share the directory /work, in which commands run. The
# kernel's settings are read-only there, and systemd sees only a new cgroup.
boot() {
    local name disk
    for name; do
        disk=$scratch/$((++boots))
        mkdir -p "$disk"/{root,upper,overlay} "$scratch/work" "$cgroup/$boots"
        mount -t overlay -o "lowerdir=$base,upperdir=$disk/upper,workdir=$disk/overlay" overlay "$disk/root"
        # systemd maps the owner of the data directory where it can, which it cannot on an overlay.
        cp -a "$base/var" "$disk"
        mount --bind "$disk/var" "$disk/root/var"
        mount --mkdir --bind "$scratch/work" "$disk/root/work"
        printf '10.0.0.%s %s.example\n' 1 a 2 b 3 c >>"$disk/root/etc/hosts"
        start_systemd "$disk/root" "$cgroup/$boots" &
        launcher[$name]=$!
        until init[$name]=$(pgrep -x -P $! systemd); do kill -0 $!; sleep 0.1; done
        port[$name]=port$boots
        ip link add "${port[$name]}" up master switch type veth peer eth0 netns "${init[$name]}"
        in_network_of "$name" sh -ec "ip link set lo up; ip link set eth0 up; ip address add 10.0.0.${number[$name]}/24 dev eth0"
        on "$name" 'until systemctl is-active basic.target; do sleep 0.2; done'
    done
}

# Runs a program of this host, such as ip, in the network namespace of a machine.
in_network_of() { nsenter -t "${init[$1]}" --net "${@:2}"; }

start_systemd() {
    echo 0 >"$2/cgroup.procs"
    # shellcheck disable=SC2016  # The inner shell expands this.
    exec unshare --cgroup --ipc --mount --net --pid --uts --kill-child sh -ec '
        cd "$0"
        mount -t proc proc proc
        mount --bind -o ro proc/sys proc/sys
        mount -t sysfs -o ro sysfs sys
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        mount -t tmpfs -o mode=755 tmpfs dev
        cp -a /dev/full /dev/null /dev/ptmx /dev/random /dev/tty /dev/urandom /dev/zero dev
        pivot_root . mnt
        umount -l /mnt
        exec env -i container=other /usr/bin/setpriv --bounding-set -audit_control,-audit_read,-sys_module,-sys_time \
            /lib/systemd/systemd --unit basic.target
    ' "$1" </dev/null &>/dev/null
}

power_off() {
    local name
    for name; do
        # Its network namespace lasts as long as its closing connections, and would still respond at its address.
        ip link delete "${port[$name]}"
        kill -KILL "${init[$name]}"
        wait "${launcher[$name]}" 2>/dev/null || true
        unset "init[$name]"
    done
}

# Starts a test on new machines.
scenario() {
    echo "${FUNCNAME[1]//_/ }"
    power_off "${!init[@]}"
    rm -rf "$scratch/work"
    boot "$@"
}

enter() {
    timeout -s KILL 90 nsenter -t "${init[$1]}" --all env -i -C /work PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root \
        "NAME=$1" "ADDRESS=10.0.0.${number[$1]}" "MEMBERS=$members" \
        CONCLAVE_ENDPOINTS="$(echo 10.0.0.{1..5}:2379 | tr ' ' ,)" bash -eo pipefail -c "$2" </dev/null
}

# Runs commands as root on each of these machines, such as "a b".
on() {
    local name machine
    for name in $1; do
        enter "$name" "$2" &>"$scratch/output" && continue
        printf 'this failed on %s:\n%s\n' "$name" "$2"
        tail -n 30 "$scratch/output"
        # The cause is often on another machine.
        for machine in "${!init[@]}"; do
            printf '\nthe log of %s:\n' "$machine"
            enter "$machine" 'journalctl -u conclave -n 20 -o cat'
        done
        exit 1
    done >&2
}

# Prints the first block of code under a heading of a page, or the block with this number.
block() {
    awk -v heading="$2" -v wanted="${3:-1}" '
        /^```/ { is_code = !is_code; if (!is_code && is_ours && count == wanted) exit; count += is_code && is_ours; next }
        !is_code && /^#/ { sub(/^#+ /, ""); is_ours = $0 == heading }
        is_code && is_ours && count == wanted { print; was_found = 1 }
        END { if (!was_found) { print "no block under " heading > "/dev/stderr"; print "false"; exit 1 } }
    ' "$manual/$1.md"
}

# Runs such a block on the machines that its prompts name.
follow() {
    local text line prompt='' commands=''
    text=$(block "$@")
    while IFS= read -r line; do
        if [[ $line =~ ^([a-z]*)\$\ (.*) ]]; then
            line=${BASH_REMATCH[2]}
            set -- "${BASH_REMATCH[1]:-f}"
            [ "$prompt $1" = "each each" ] || { run_at "$prompt" "$commands"; commands=''; }
            prompt=$1
        fi
        commands+=$line$'\n'
    done <<<"$text"
    run_at "$prompt" "$commands"
}

run_at() {
    case $1 in
    all | each) on 'a b c' "$2" ;;
    *) on "$1" "$2" ;;
    esac
}

install_package() { on "$1" "cd /dist; $(block install 'Debian and Ubuntu')"; }

# Prints the manual's commands for a member of a first cluster, without the line that names it.
first_cluster() { block install 'A first cluster' 2 | sed 1d; }

# Prints the same for a trusted network, as the manual's other pages assume.
open_cluster() {
    first_cluster | sed -E "/^install |_FILE=|_USER=|_PASSWORD=/d; s/https:/http:/g
        s/.*CREATE_ROOT.*/$(block install 'On a trusted network')/"
}

# Memory stands for the disk.
use_dedicated_disk() { on "$1" "$(block install 'A dedicated disk' | sed 's/LABEL=conclave/tmpfs/; s/ auto / tmpfs /')"; }

# shellcheck disable=SC2016  # The machine expands this.
are_ready() { on "$1" 'until curl -fs http://$ADDRESS:2379/readyz; do sleep 0.3; done'; }

has_key() { on f 'until conclave kv get key | grep value; do sleep 0.3; done'; }

# Waits until exactly these members vote, and checks that the data is there.
has_voters() {
    on f "until [ \"\$(conclave member list -o json | jq -r '[.. | select(.name? and (.is_learner | not)).name] | sort | join(\" \")')\" = '$1' ]; do sleep 0.3; done"
    has_key
}

# Starts a, b and c on a trusted network, and writes one key.
start_three() {
    on 'a b c' "$(open_cluster)"
    are_ready 'a b c'
    on f 'conclave kv put key value'
}

# Runs the tests in $ONLY, or else all.
run_tests() {
    local test
    for test in ${ONLY:-$(compgen -A function test_)}; do "$test"; done
}
