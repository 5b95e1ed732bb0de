#!/usr/bin/env bash
# Takes the packages from installation to purge under systemd, and configures the unit as the manual says.
# shellcheck disable=SC2016,SC2317  # The machines expand these. The tests are called by name.
source contrib/packages/tests/machines.sh

pid='$(systemctl show --value -p MainPID conclave)'
deb='/dist/conclave_*_$(dpkg --print-architecture).deb'

restarts='$(systemctl show --value -p NRestarts conclave)'

# Waits until systemd has retried more often than its default limit of five starts allows.
is_retried() { on "$1" "until [ $restarts -gt 5 ]; do sleep 0.3; done"; }

# Waits until the server has exited with a code, and checks that systemd leaves it at that.
stays_down() {
    on "$1" "until systemctl is-failed conclave; do sleep 0.3; done
        sleep 5
        systemctl show conclave -p ActiveState -p ExecMainStatus -p NRestarts | sort | paste -sd' ' |
            grep -x 'ActiveState=failed ExecMainStatus=$2 NRestarts=0'"
}

# Adds lines to the unit's section [Service].
drop_in() {
    on "$1" "mkdir -p /etc/systemd/system/conclave.service.d
        printf '%s\n' '[Service]' '$2' >>/etc/systemd/system/conclave.service.d/test.conf
        systemctl daemon-reload"
}

test_the_debian_package_from_installation_to_purge() {
    scenario a b c f
    install_package 'a b c f'
    on a "test \"\$(systemctl is-enabled conclave) $pid\" = 'disabled 0'"
    start_three
    on a 'test "$(stat -c %a /etc/default/conclave)" = 600; journalctl -u conclave | grep INFO'

    # A killed member restarts.
    on a "before=$pid; kill -9 \$before; until [ $pid != \$before -a $pid != 0 ]; do sleep 0.3; done"
    are_ready a

    # An upgrade leaves it running.
    on a "before=$pid; dpkg -i $deb | grep 'keeps running its old version'; test $pid = \$before"

    # It does not start with an empty directory if its disk is missing.
    on a 'systemctl stop conclave
        echo "missing /var/lib/private/conclave ext4 nofail" >/etc/fstab
        systemctl daemon-reload
        if systemctl start conclave; then exit 1; fi
        rm /etc/fstab
        systemctl daemon-reload
        systemctl start conclave'
    are_ready a

    on a "dpkg --remove conclave; test $pid = 0"

    # A unit that systemd rejects does not prevent the removal, and a purge keeps the data.
    on a "dpkg -i $deb"
    on a 'mkdir /etc/systemd/system/conclave.service.d
        printf "[Service]\nExecStart=/bin/true\n" >/etc/systemd/system/conclave.service.d/second-command.conf
        systemctl daemon-reload
        dpkg --purge conclave
        test ! -L /etc/systemd/system/multi-user.target.wants/conclave.service
        test -s /var/lib/conclave/default/members.json'
}

test_the_tarball_replaces_a_running_member_without_a_user() {
    scenario a
    on a "cd /dist; $(block install 'Other Linux systems'); systemctl daemon-reload; systemctl start conclave"
    on a 'until conclave kv put key value --endpoints localhost:2379; do sleep 0.3; done'
    on a "cd /dist; $(block install 'Other Linux systems'); $(block install 'Other Linux systems' 2)"
    follow backup 'Scheduled backups'
    on a 'conclave kv get key --endpoints localhost:2379 | grep value; test "$(stat -c %a /etc/default/conclave)" = 600'
}

test_the_first_cluster_has_users_and_renews_its_certificates() {
    local presented='$(openssl s_client -connect a.example:2379 </dev/null 2>/dev/null | openssl x509 || true)'
    scenario a b c f
    install_package 'a b c f'
    on f "$(block install 'A first cluster')"
    on 'a b c' "$(first_cluster)"
    on f "$(block install 'A first cluster' 3 | sed '$d')
        until conclave kv put key value; do sleep 0.3; done
        $(block install 'A first cluster' 3)
        if conclave kv get key --user=; then exit 1; fi"

    on f "$(block tls 'Set up'); test \"$presented\" != \"\$(openssl x509 <certs/server.pem)\""
    on 'a b c' "$(block tls 'Set up' 2)"
    on f "until [ \"$presented\" = \"\$(openssl x509 <certs/server.pem)\" ]; do sleep 0.3; done"
}

test_a_lost_disk_starts_no_empty_cluster() {
    scenario a
    install_package a
    use_dedicated_disk a
    on a 'systemctl start conclave
        until test -e /var/lib/conclave-has-run/marker; do sleep 0.3; done
        systemctl stop conclave
        rm -r /var/lib/conclave/default
        if systemctl start conclave; then exit 1; fi
        until journalctl -u conclave | grep -o "CONCLAVE_FOUND_EMPTY=[-0-9]*" >>/etc/default/conclave; do sleep 0.3; done
        systemctl start conclave'
}

test_a_cluster_comes_back_although_its_addresses_are_late() {
    local name
    scenario a b c f
    install_package 'a b c f'
    start_three
    on 'a b c' 'systemctl stop conclave'
    for name in a b c; do in_network_of "$name" ip address flush dev eth0; done
    on 'a b c' 'systemctl start --no-block conclave'
    is_retried 'a b c'
    for name in a b c; do in_network_of "$name" ip address add "10.0.0.${number[$name]}/24" dev eth0; done
    are_ready 'a b c'
    has_key
}

test_a_missing_certificate_fails_a_restart_and_is_retried_or_fetched() {
    local serves='until curl -fs --cacert certs/ca.pem https://localhost:2379/readyz; do sleep 0.3; done'
    scenario a
    install_package a
    on a 'conclave certs certs --hosts localhost
        install -d /etc/conclave
        install -g conclave -m 640 certs/server-key.pem /etc/conclave
        systemctl start conclave
        printf "CONCLAVE_%s\n" LISTEN_CLIENT_URLS=https://localhost:2379 CERT_FILE=/etc/conclave/server.pem \
            KEY_FILE=/etc/conclave/server-key.pem >>/etc/default/conclave
        if systemctl restart conclave; then exit 1; fi
        touch /etc/conclave/server.pem'
    is_retried a
    on a "cat certs/server.pem >/etc/conclave/server.pem; $serves"

    drop_in a 'ExecStartPre=+/usr/bin/install -m 644 /srv/server.pem /etc/conclave'
    on a "mv /etc/conclave/server.pem /srv; systemctl restart conclave; $serves"
}

test_a_failed_sync_and_an_invalid_setting_are_not_restarted() {
    scenario a
    install_package a
    on a "systemctl start conclave
        until conclave kv put key value --endpoints localhost:2379; do sleep 0.3; done
        strace -f -p $pid -e trace=fdatasync -e inject=fdatasync:error=EIO &>/dev/null &
        while conclave kv put key value --endpoints localhost:2379; do sleep 0.3; done"
    stays_down a 1
    on a 'journalctl -u conclave | grep "Input/output error"
        echo CONCLAVE_MAX_TXN_OPS=many >>/etc/default/conclave
        if systemctl start conclave; then exit 1; fi'
    stays_down a 64
}

test_a_member_with_a_read_only_backup_folder_serves() {
    scenario a
    install_package a
    # The unit may not write there.
    on a 'install -d -o conclave /var/backups/conclave
        echo CONCLAVE_SNAPSHOT_DIR=/var/backups/conclave >>/etc/default/conclave
        systemctl start conclave
        until conclave kv put key value --endpoints localhost:2379; do sleep 0.3; done
        until journalctl -u conclave | grep "cannot save a snapshot.*Read-only"; do sleep 0.3; done'
}

# As after a rollback of the program alone.
test_the_program_of_the_last_release_runs_under_the_unit() {
    scenario a
    install_package a
    on a 'install /earlier/conclave /usr/bin/conclave
        systemctl start conclave
        until conclave kv put key value --endpoints localhost:2379; do sleep 0.3; done'
}

test_a_configuration_file_and_a_drop_in_apply() {
    scenario a
    install_package a
    on a 'printf "%s\n" "name: from-the-file" "data-dir: /ignored" \
        "listen-client-urls: http://127.0.0.1:2379,unix:///run/conclave/client.sock" >conclave.yaml'
    on a "$(block configuration 'Under systemd')"
    on a "$(block install 'Change the unit')"
    on a 'until conclave member list --endpoints unix:///run/conclave/client.sock | grep from-the-file; do sleep 0.3; done
        test -s /var/lib/conclave/default/members.json'
    on a "grep 'open files *262144' /proc/$pid/limits || [ \$(ulimit -Hn) -lt 262144 ]"
    on a 'systemctl set-property conclave MemoryMax=1536M; systemctl show conclave | grep -x MemoryMax=1610612736'

    # The manual's repair after a server has run as root.
    on a 'systemctl stop conclave
        timeout 5 conclave serve --name from-the-file --data-dir /var/lib/conclave/default --force-new-cluster || [ $? = 124 ]
        if systemctl start conclave; then exit 1; fi'
    on a "$(block install 'The data directory'); systemctl start conclave"
}

run_tests
