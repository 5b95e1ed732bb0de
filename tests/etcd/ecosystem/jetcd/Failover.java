package check;

import static check.Expect.await;
import static check.Expect.bytes;
import static check.Expect.equal;
import static check.Expect.eventually;
import static check.Expect.keyCount;
import static check.Expect.next;
import static check.Expect.passed;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;

/**
 * A watch, a renewed lease, a lock and an election, while each member in turn is killed as the Raft
 * leader. So every stream and waiting call loses its connection, whichever member it chose.
 */
final class Failover {
    private static final List<String> HOSTS = List.of("10.0.0.1", "10.0.0.2", "10.0.0.3");
    private static final long TTL_SECONDS = 30;
    private static final ByteSequence KEY = bytes("failover/key");
    private static final ByteSequence LOCK = bytes("failover/lock");
    private static final ByteSequence ELECTION = bytes("failover/election");

    private final BufferedReader driver = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    private final BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
    private final BlockingQueue<Long> renewals = new LinkedBlockingQueue<>();
    private final AtomicInteger interruptions = new AtomicInteger();
    private final Client client;
    private final KV kv;

    Failover(Client client) {
        this.client = client;
        kv = client.getKVClient();
    }

    void run() throws Exception {
        Lock lock = client.getLockClient();
        Election election = client.getElectionClient();
        long holder = await(client.getLeaseClient().grant(TTL_SECONDS)).getID();
        long waiter = await(client.getLeaseClient().grant(600)).getID();
        client.getLeaseClient().keepAlive(holder, Observers.observer(it -> renewals.add(it.getTTL())));
        watch();
        ByteSequence held = await(lock.lock(LOCK, holder)).getKey();
        var leader = await(election.campaign(ELECTION, holder, bytes("holder"))).getLeader();
        var locking = retrying(() -> lock.lock(LOCK, waiter));
        var campaign = retrying(() -> election.campaign(ELECTION, waiter, bytes("waiter")));
        keyCount(client, LOCK + "/", 2);
        keyCount(client, ELECTION + "/", 2);
        long queuedAt = await(kv.get(KEY)).getHeader().getRevision();

        for (int round = 0; round < HOSTS.size(); round++) {
            lose(HOSTS.get(round), round);
        }
        renewals.clear();
        equal(TTL_SECONDS, next(renewals));
        equal(false, locking.isDone() || campaign.isDone());
        equal(true, interruptions.get() > 0);

        await(lock.unlock(held));
        await(election.resign(leader));
        // Both waiters have kept their keys, and so their positions.
        for (var key : List.of(await(locking).getKey(), await(campaign).getLeader().getKey())) {
            equal(true, await(kv.get(key)).getKvs().get(0).getCreateRevision() <= queuedAt);
        }
        passed("handovers after the losses");
    }

    private void watch() throws Exception {
        long revision = await(kv.put(KEY, bytes("start"))).getHeader().getRevision();
        var option = WatchOption.builder().withRevision(revision).build();
        client.getWatchClient().watch(KEY, option, it -> events.addAll(it.getEvents()));
        equal(bytes("start"), next(events).getKeyValue().getValue());
    }

    /** Kills a member, and expects a write to succeed and to reach the watch exactly once. */
    private void lose(String host, int earlierLosses) throws Exception {
        ask("kill " + host);
        // The comparison makes it safe to retry a write whose outcome is unknown.
        eventually("a write", () -> await(kv.txn()
            .If(new Cmp(KEY, Cmp.Op.EQUAL, CmpTarget.version(earlierLosses + 1)))
            .Then(Op.put(KEY, bytes(host), PutOption.DEFAULT))
            .commit()) != null);
        equal(bytes(host), next(events).getKeyValue().getValue());
        ask("start " + host);
        passed("the loss of " + host);
    }

    /** Repeats a waiting call that has lost its member, which jetcd does not always do itself. */
    private <T> CompletableFuture<T> retrying(Supplier<CompletableFuture<T>> call) {
        return call.get().exceptionallyComposeAsync(failure -> {
            interruptions.incrementAndGet();
            return retrying(call);
        }, CompletableFuture.delayedExecutor(200, MILLISECONDS));
    }

    private void ask(String action) throws IOException {
        System.out.println(action);
        equal("done", driver.readLine());
    }
}
