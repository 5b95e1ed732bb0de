package check;

import static check.Expect.await;
import static check.Expect.bytes;
import static check.Expect.equal;
import static check.Expect.eventually;
import static check.Expect.failure;
import static check.Expect.keyCount;
import static check.Expect.next;
import static check.Expect.passed;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.election.NoLeaderException;
import io.etcd.jetcd.election.NotLeaderException;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;

/** Each of jetcd's main services, on a healthy cluster. */
final class Calls {
    private final Client client;
    private final KV kv;
    private final Lease leases;

    Calls(Client client) {
        this.client = client;
        kv = client.getKVClient();
        leases = client.getLeaseClient();
    }

    void run() throws Exception {
        keys();
        transactions();
        watches();
        leases();
        locks();
        elections();
    }

    private void keys() throws Exception {
        long first = put("kv/a", "1");
        put("kv/a", "2");
        put("kv/b", "3");
        equal(List.of("2"), values("kv/a", GetOption.builder()));
        equal(List.of("1"), values("kv/a", GetOption.builder().withRevision(first)));
        var descending = GetOption.builder().isPrefix(true).withSortOrder(GetOption.SortOrder.DESCEND);
        equal(List.of("3", "2"), values("kv/", descending));
        var prefix = DeleteOption.builder().isPrefix(true).build();
        equal(2L, await(kv.delete(bytes("kv/"), prefix)).getDeleted());
        equal(List.of(), values("kv/a", GetOption.builder()));
        passed("keys");
    }

    private void transactions() throws Exception {
        equal(true, create("txn", "first").isSucceeded());
        TxnResponse second = create("txn", "second");
        equal(false, second.isSucceeded());
        equal(bytes("first"), second.getGetResponses().get(0).getKvs().get(0).getValue());
        passed("transactions");
    }

    private void watches() throws Exception {
        long first = put("watch/a", "past");
        var events = new LinkedBlockingQueue<WatchEvent>();
        var option = WatchOption.builder().isPrefix(true).withRevision(first).withPrevKV(true).build();
        Watch watch = client.getWatchClient();
        var watcher = watch.watch(bytes("watch/"), option, it -> events.addAll(it.getEvents()));
        equal(bytes("past"), next(events).getKeyValue().getValue());
        await(kv.delete(bytes("watch/a")));
        WatchEvent deletion = next(events);
        equal(WatchEvent.EventType.DELETE, deletion.getEventType());
        equal(bytes("past"), deletion.getPrevKV().getValue());
        watcher.close();

        long compacted = put("watch/b", "new");
        await(kv.compact(compacted));
        // Other members may not have applied the compaction yet.
        eventually("a watch from a compacted revision to fail", () -> {
            var outcomes = new LinkedBlockingQueue<Object>();
            var late = watch.watch(bytes("watch/"), option, outcomes::add, outcomes::add);
            Object outcome = next(outcomes);
            late.close();
            return outcome instanceof CompactedException it && it.getCompactedRevision() == compacted;
        });
        passed("watches");
    }

    private void leases() throws Exception {
        long lease = grant();
        await(kv.put(bytes("lease/a"), bytes(""), PutOption.builder().withLeaseId(lease).build()));
        equal(600L, await(leases.keepAliveOnce(lease)).getTTL());
        var withKeys = LeaseOption.builder().withAttachedKeys().build();
        equal(List.of(bytes("lease/a")), await(leases.timeToLive(lease, withKeys)).getKeys());
        await(leases.revoke(lease));
        equal(List.of(), values("lease/a", GetOption.builder()));

        long brief = await(leases.grant(2)).getID();
        eventually("an expiry", () -> await(leases.timeToLive(brief, withKeys)).getTTL() == -1);
        passed("leases");
    }

    private void locks() throws Exception {
        Lock lock = client.getLockClient();
        ByteSequence name = bytes("lock");
        ByteSequence held = await(lock.lock(name, grant())).getKey();
        long secondLease = grant();
        var second = lock.lock(name, secondLease);
        keyCount(client, "lock/", 2);
        var third = lock.lock(name, grant());
        keyCount(client, "lock/", 3);
        equal(false, second.isDone());

        await(lock.unlock(held));
        await(second);
        equal(false, third.isDone());
        await(leases.revoke(secondLease));
        await(third);
        passed("locks");
    }

    private void elections() throws Exception {
        Election election = client.getElectionClient();
        ByteSequence name = bytes("election");
        equal(NoLeaderException.class, failure(election.leader(name)).getClass());
        var first = await(election.campaign(name, grant(), bytes("a"))).getLeader();
        var observer = new Observer();
        election.observe(name, observer);
        equal(bytes("a"), next(observer.seen));

        var second = election.campaign(name, grant(), bytes("b"));
        keyCount(client, "election/", 2);
        await(election.proclaim(first, bytes("a2")));
        equal(bytes("a2"), next(observer.seen));
        equal(false, second.isDone());

        await(election.resign(first));
        await(second);
        equal(bytes("b"), next(observer.seen));
        equal(bytes("b"), await(election.leader(name)).getKv().getValue());
        equal(NotLeaderException.class, failure(election.proclaim(first, name)).getClass());
        passed("elections");
    }

    private long grant() throws Exception {
        return await(leases.grant(600)).getID();
    }

    private long put(String key, String value) throws Exception {
        return await(kv.put(bytes(key), bytes(value))).getHeader().getRevision();
    }

    private List<String> values(String key, GetOption.Builder option) throws Exception {
        var found = await(kv.get(bytes(key), option.build())).getKvs();
        return found.stream().map(it -> it.getValue().toString()).toList();
    }

    private TxnResponse create(String key, String value) throws Exception {
        return await(kv.txn()
            .If(new Cmp(bytes(key), Cmp.Op.EQUAL, CmpTarget.version(0)))
            .Then(Op.put(bytes(key), bytes(value), PutOption.DEFAULT))
            .Else(Op.get(bytes(key), GetOption.DEFAULT))
            .commit());
    }

    /** Records the leaders' values, and how the stream ended. */
    private static final class Observer implements Election.Listener {
        final LinkedBlockingQueue<Object> seen = new LinkedBlockingQueue<>();

        @Override
        public void onNext(LeaderResponse response) {
            seen.add(response.getKv().getValue());
        }

        @Override
        public void onError(Throwable error) {
            seen.add(error);
        }

        @Override
        public void onCompleted() {
            seen.add("the end of the stream");
        }
    }
}
