package check;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.GetOption;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/** Assertions, and waits that fail after a minute. */
final class Expect {
    private static final long TIMEOUT_SECONDS = 60;

    private Expect() {}

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void equal(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    static <T> T await(Future<T> call) throws Exception {
        return call.get(TIMEOUT_SECONDS, SECONDS);
    }

    static <T> T next(BlockingQueue<T> queue) throws InterruptedException {
        return Objects.requireNonNull(queue.poll(TIMEOUT_SECONDS, SECONDS), "nothing arrived");
    }

    /** Returns the exception with which a call fails. */
    static Throwable failure(Future<?> call) throws Exception {
        try {
            throw new AssertionError("expected a failure, got " + await(call));
        } catch (ExecutionException failed) {
            return failed.getCause();
        }
    }

    /** Polls until the condition holds. A failed call counts as false. */
    static void eventually(String what, Callable<Boolean> holds) throws Exception {
        long began = System.nanoTime();
        ExecutionException last = null;
        while (System.nanoTime() - began < SECONDS.toNanos(TIMEOUT_SECONDS)) {
            try {
                if (holds.call()) {
                    return;
                }
            } catch (ExecutionException failed) {
                last = failed;
            }
            Thread.sleep(100);
        }
        throw new AssertionError("timed out waiting for " + what, last);
    }

    /** Waits until exactly {@code count} keys have the prefix. */
    static void keyCount(Client client, String prefix, long count) throws Exception {
        GetOption option = GetOption.builder().isPrefix(true).withCountOnly(true).build();
        eventually(count + " keys in " + prefix,
            () -> await(client.getKVClient().get(bytes(prefix), option)).getCount() == count);
    }

    /** Reports a step to check_jetcd.py. */
    static void passed(String step) {
        System.out.println("passed " + step);
    }
}
