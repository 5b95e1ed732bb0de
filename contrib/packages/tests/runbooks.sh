#!/usr/bin/env bash
# Runs the manual's commands for members, backups and upgrades as written, under the shipped unit.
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
    nsenter -t "${init[c]}" --net ip address add 10.0.0.5/24 dev eth0
    follow members 'Change an address'
    follow members 'Add a learner'
    has_voters 'a b c d'
    on f 'conclave member remove d'
    power_off d
    boot d
    install_package d
    follow members 'With etcdctl'
    has_voters 'a b c d'
}

test_a_cluster_bootstraps_from_a_discovery_cluster() {
    scenario a b c e f
    install_package 'a b c e f'
    alone e
    follow members 'Bootstrap from a discovery cluster'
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
    follow backup Restore
    has_voters 'a b c'
    saves_snapshots
    on f 'conclave kv del key'
    on a 'cp /var/backups/conclave/*.db backup.db'
    follow backup Restore
    has_key
}

test_a_survivor_is_checked_saved_and_continues_alone() {
    scenario a b c f
    three
    on a 'conclave kv get key --endpoints 127.0.0.1:2379'
    power_off b c
    follow backup 'Back up without a majority'
    on a 'conclave check-data /var/lib/conclave/default; test -z "$(find /var/lib/conclave/ -user root)"'
    follow members 'After a majority is lost'
    on a 'systemctl restart conclave'
    has_voters a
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

# The earlier release had no permanent user, and a settings file that anyone could read.
test_an_earlier_release_is_upgraded_and_rolled_back() {
    scenario a b c f
    on f 'mkdir new old; cp /dist/conclave_*_$(dpkg --print-architecture).deb new; cp /earlier/*.deb old'
    install_package f
    on 'a b c' 'apt install -y ./old/*.deb'
    use_dedicated_disk c
    EDIT=s/CONCLAVE_MEMBERS/CONCLAVE_INITIAL_CLUSTER/ start_three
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

run_tests
