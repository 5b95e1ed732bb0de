#!/usr/bin/env bash
# Runs the manual's commands for members, backups, disasters and upgrades as written, under the shipped unit.
# shellcheck disable=SC2016,SC2317  # The machines expand these. The tests are called by name.
source contrib/packages/tests/machines.sh

three() {
    install_package "${!init[*]}"
    start_three
}

# Starts a cluster of one on this machine.
alone() {
    on "$1" 'printf "%s\n" CONCLAVE_NAME=$NAME CONCLAVE_LISTEN_CLIENT_URLS=http://$ADDRESS:2379 \
        CONCLAVE_LISTEN_PEER_URLS=http://$ADDRESS:2380 >>/etc/default/conclave; systemctl start conclave'
    are_ready "$1"
}

# Follows the recipe for disasters, with these parts between its second and its fourth step.
follow_recipe() {
    local heading members=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380
    for heading in '1. Stop all servers' '2. Give all machines the list' "$@" "4. Move the others' data away" '5. Start the servers'; do
        follow disasters "$heading"
    done
}

recover() {
    follow_recipe "$@"
    has_voters 'a b c'
}

saves_snapshots() {
    on a 'rm -f /var/backups/conclave/*; systemctl restart conclave
        until ls /var/backups/conclave/*.db; do sleep 0.3; done
        conclave snapshot status /var/backups/conclave/*.db'
    are_ready a
}

runs_as_the_permanent_user() {
    on "$1" 'test "$(stat -c %u /proc/$(systemctl show --value -p MainPID conclave))" = "$(grep ^conclave: /etc/passwd | cut -d: -f3)"'
}

test_a_cluster_grows_replaces_members_and_shrinks() {
    scenario a b c f
    install_package 'a b c f'
    alone a
    on f 'conclave kv put key value'
    follow members Grow
    has_voters 'a b c'
    follow members 'Replace a machine'
    has_voters 'a b c'
    follow members Shrink
    has_voters 'a b'
}

test_a_member_is_emptied_and_moves_and_others_are_added() {
    scenario a b c d f
    three
    on f 'conclave member remove c'
    follow members 'Replace a machine'
    has_voters 'a b c'
    in_network_of c ip address add 10.0.0.5/24 dev eth0
    follow members 'Change an address'
    follow members 'Add a learner'
    has_voters 'a b c d'
    on f 'conclave member remove d'
    power_off d
    boot d
    install_package d
    follow ../reference/etcd 'With etcdctl'
    has_voters 'a b c d'
}

test_a_cluster_bootstraps_from_a_discovery_cluster() {
    scenario a b c e f
    install_package 'a b c e f'
    alone e
    follow ../reference/etcd 'Bootstrap from a discovery cluster'
    on e 'systemctl stop conclave'
    on f 'conclave kv put key value'
    has_voters 'a b c'
}

test_backups_are_saved_and_restored() {
    scenario a b c f
    three
    follow backup 'Scheduled backups'
    follow upgrades Restarts
    follow backup 'Back up'
    on f 'conclave kv del key'
    follow backup 'Restore on every machine'
    has_voters 'a b c'
    saves_snapshots
    on f 'conclave kv del key'
    on a 'cp /var/backups/conclave/*.db backup.db'
    recover 'From a snapshot'
}

test_a_survivor_is_checked_saved_and_continues_alone() {
    scenario a b c f
    three
    on a 'conclave kv get key --endpoints 127.0.0.1:2379'
    power_off b c
    follow backup 'Back up without a majority'
    on a 'conclave check-data /var/lib/conclave/default; test -z "$(find /var/lib/conclave/ -user root)"'
    follow disasters 'From a surviving disk'
    on a 'systemctl restart conclave'
    has_voters a
}

test_moved_machines_and_another_site_recover() {
    local name
    scenario a b c f
    install_package 'a b c f'
    for name in a b c; do in_network_of "$name" ip address add "10.0.0.1${number[$name]}/24" dev eth0; done
    on 'a b c' "ADDRESS=10.0.0.1\${ADDRESS##*.}; $(open_cluster | sed 's/\([abc]\)\.example/@\1/g; s/@a/10.0.0.11/; s/@b/10.0.0.12/; s/@c/10.0.0.13/')"
    on f 'until conclave kv put key value --endpoints 10.0.0.11:2379; do sleep 0.3; done'
    for name in a b c; do in_network_of "$name" ip address delete "10.0.0.1${number[$name]}/24" dev eth0; done
    recover 'Choose a disk' 'From a surviving disk'

    power_off b c
    boot b c
    install_package 'b c'
    recover 'From a surviving disk'
}

test_a_snapshot_with_users_is_restored_on_new_machines() {
    scenario a b c f
    three
    on f 'export CONCLAVE_USER=root CONCLAVE_PASSWORD=secret; conclave auth enable --create-root; conclave snapshot save backup.db'
    power_off a b c
    boot a b c
    install_package 'a b c'
    follow_recipe 'With authentication' 'From a snapshot'
    on f 'conclave kv get key --user root:secret | grep value; if conclave kv get key; then exit 1; fi'
}

test_a_cluster_moves_from_etcd() {
    scenario a b c f
    install_package 'a b c f'
    on 'a b c' 'printf "ETCD_%s\n" NAME=$NAME INITIAL_CLUSTER=$MEMBERS DATA_DIR=/var/lib/etcd/default \
        {LISTEN,ADVERTISE}_CLIENT_URLS=http://$ADDRESS:2379 LISTEN_PEER_URLS=http://$ADDRESS:2380 \
        INITIAL_ADVERTISE_PEER_URLS=http://$NAME.example:2380 >/etc/default/etcd
        systemctl start --no-block etcd
        cp /etc/default/etcd /etc/default/conclave'
    on f 'until etcdctl --endpoints 10.0.0.1:2379 put key value; do sleep 0.3; done'
    use_dedicated_disk c
    follow backup 'Move from etcd'
    are_ready 'a b c'
    has_voters 'a b c'
}

test_the_last_release_is_upgraded_and_rolled_back() {
    scenario a b c f
    on f 'mkdir new old; cp /dist/conclave_*_$(dpkg --print-architecture).deb new; cp /earlier/*.deb old'
    install_package f
    on 'a b c' 'apt install -y ./old/*.deb'
    use_dedicated_disk c
    start_three
    # The package closes a settings file that anyone can read.
    on 'a b c' 'chmod 644 /etc/default/conclave'
    follow upgrades Upgrades
    has_voters 'a b c'
    runs_as_the_permanent_user 'a b c'
    on 'a b c' 'test "$(stat -c %a /etc/default/conclave)" = 640'
    follow backup 'Scheduled backups'
    follow upgrades 'Roll back before the switch'
    has_voters 'a b c'
    saves_snapshots
    follow upgrades Upgrades
    follow upgrades 'Finish an upgrade'
    on f 'conclave kv del key'
    follow upgrades 'Roll back after the switch'
    are_ready 'a b c'
    has_voters 'a b c'
}

test_the_package_refuses_an_upgrade_that_would_not_start() {
    local pid='$(systemctl show --value -p MainPID conclave)' deb='/dist/conclave_*_$(dpkg --print-architecture).deb'
    scenario a b c f
    install_package f
    on 'a b c' 'dpkg -i /earlier/*.deb'
    start_three
    on a "sed -i /TRUSTED_NETWORK/d /etc/default/conclave
        before=$pid
        if dpkg -i $deb 2>errors; then exit 1; fi
        test $pid = \$before
        grep -o CONCLAVE_TRUSTED_NETWORK=all errors >>/etc/default/conclave
        dpkg --configure conclave 2>errors
        test ! -s errors
        systemctl restart conclave"
    are_ready a
    has_voters 'a b c'
}

run_tests
