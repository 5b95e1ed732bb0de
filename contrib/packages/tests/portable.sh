#!/bin/sh
# Checks that data is portable between architectures: `write` runs with one's `conclave`, and then
# `read` with another's, in the same directory.
set -eux

serve() {
    conclave serve --data-dir "$1" --snapshot-count 20 2>>log &
    until conclave status --check; do kill -0 $!; sleep 1; done
}

stop() { kill $! && wait $!; }

has_the_data() {
    conclave kv get key/ --prefix | cmp - keys
    test "$(conclave counter get counter)" = 5000000000
    conclave queue take jobs | grep 'the job'
    conclave user list | grep ann
    test "$(conclave tso)" -gt "$(cat timestamp)"
}

case $1 in
write)
    serve data
    conclave counter add counter 5000000000
    conclave queue put jobs 'the job'
    conclave user add ann --no-password
    # Enough for a checkpoint, and for further entries in the log after it.
    for n in $(seq 30); do conclave kv put "key/$n" "välue $n"; done
    until grep 'wrote a checkpoint' log; do sleep 1; done
    conclave kv put key/last value
    conclave kv get key/ --prefix >keys
    conclave tso >timestamp
    conclave snapshot save snapshot.db
    stop
    ;;
read)
    conclave check-data data
    conclave snapshot restore snapshot.db --data-dir restored --former-holders-stopped
    for directory in data restored; do
        serve "$directory"
        has_the_data
        stop
    done
    ;;
esac
