package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * What the application's code has thrown, as text for a job's error: the message, where it was
 * thrown, and its causes. Any method of such an exception may itself throw or hang.
 *
 * @param printable the exception, or null if printing it would fail or add nothing
 */
record Failure(String text, Throwable printable) {
  /** The cluster keeps this much. */
  private static final int BYTES_MAX = 1024;

  private static final int CAUSES = 4, DEPTH_MAX = 100;
  private static final long DESCRIBE_TIMEOUT = 5_000;
  private static final String AT = "  at ", CAUSED_BY = "caused by: ";

  /** The classes of the JDK and of this client. */
  private static final Pattern PLATFORM =
      Pattern.compile("(javax?|jdk|sun|com\\.sun)\\..*|conclave\\.((junit|otel|spring)\\.)?[^.]+");

  static Failure of(Throwable thrown) throws InterruptedException {
    if (thrown instanceof UnknownName || thrown instanceof Permanent && thrown.getCause() == null) {
      // A verdict, whose text programs compare.
      return new Failure(Wire.cut(String.valueOf(thrown.getMessage()), BYTES_MAX), null);
    }
    var loader = ContextLoader.current();
    var described = new CompletableFuture<Failure>();
    var describing = Background.run(() -> loader.run(() -> described.complete(describe(thrown))));
    Time.await(describing, DESCRIBE_TIMEOUT);
    describing.cancel(true);
    return described.getNow(new Failure(thrown.getClass().getName(), null));
  }

  void log(String event) {
    if (printable == null) {
      Log.warn(event + ": " + text);
    } else {
      Log.warn(event, printable);
    }
  }

  private static Failure describe(Throwable thrown) {
    var reader = new Reader();
    List<Throwable> chain = reader.chain(thrown);
    var lines = new ArrayList<String>();
    for (Throwable it : chain) {
      lines.add(it == thrown ? reader.headline(it) : CAUSED_BY + reader.text(it));
      select(reader.frames(it), it == thrown).forEach(frame -> lines.add(AT + place(frame)));
    }
    return new Failure(fit(lines), reader.hasFailed ? null : thrown);
  }

  /**
   * The innermost frame, and the application's first. In detail, also its second, and its last: the
   * first ones may be a library's, but the last is the handler.
   */
  private static Stream<StackTraceElement> select(
      List<StackTraceElement> frames, boolean inDetail) {
    var own = frames.stream().filter(it -> !PLATFORM.matcher(it.getClassName()).matches()).toList();
    var selected = Stream.concat(frames.stream().limit(1), own.stream().limit(inDetail ? 2 : 1));
    if (inDetail && !own.isEmpty()) {
      selected = Stream.concat(selected, Stream.of(own.get(own.size() - 1)));
    }
    return selected.distinct();
  }

  /** Without the names of loaders and modules, which would use up the space. */
  private static StackTraceElement place(StackTraceElement at) {
    return new StackTraceElement(
        at.getClassName(), at.getMethodName(), at.getFileName(), at.getLineNumber());
  }

  /** Shortens the longest lines first, so that a long message pushes out nothing else. */
  private static String fit(List<String> lines) {
    int[] sizes = lines.stream().mapToInt(it -> bytes(Wire.cut(it, BYTES_MAX))).sorted().toArray();
    int room = BYTES_MAX - (lines.size() - 1), whole = 0;
    for (; whole < sizes.length && sizes[whole] <= room / (sizes.length - whole); whole++) {
      room -= sizes[whole];
    }
    int share = whole == sizes.length ? BYTES_MAX : room / (sizes.length - whole);
    return lines.stream().map(it -> shorten(it, share)).collect(Collectors.joining("\n"));
  }

  /** A place keeps its end, which has the file and the line. */
  private static String shorten(String line, int bytes) {
    if (!line.startsWith(AT)) {
      return Wire.cut(line, bytes);
    }
    String reversed = new StringBuilder(line.substring(AT.length())).reverse().toString();
    return AT + new StringBuilder(Wire.cut(reversed, bytes - AT.length())).reverse();
  }

  private static int bytes(String text) {
    return text.getBytes(UTF_8).length;
  }

  /** Calls the methods that an exception can override. */
  private static final class Reader {
    boolean hasFailed;

    /** The exception, its first causes, and the last one. */
    List<Throwable> chain(Throwable thrown) {
      var chain = new ArrayList<Throwable>();
      for (Throwable it = thrown; it != null && !has(chain, it); it = read(it::getCause, null)) {
        chain.add(it);
        if (chain.size() == DEPTH_MAX) {
          hasFailed = true;
          break;
        }
      }
      if (chain.size() > CAUSES + 1) {
        chain.subList(CAUSES, chain.size() - 1).clear();
      }
      return chain;
    }

    String headline(Throwable it) {
      return it instanceof Permanent ? String.valueOf(it.getMessage()) : text(it);
    }

    String text(Throwable it) {
      return read(() -> Objects.requireNonNull(it.toString()), it.getClass().getName());
    }

    List<StackTraceElement> frames(Throwable it) {
      return read(() -> List.of(it.getStackTrace()), List.of());
    }

    private <T> T read(Supplier<T> method, T fallback) {
      try {
        return method.get();
      } catch (Throwable e) {
        hasFailed = true;
        return fallback;
      }
    }

    private static boolean has(List<Throwable> chain, Throwable cause) {
      return chain.stream().anyMatch(it -> it == cause);
    }
  }
}
