package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

/** A won election. Its token is the term, and no term has two leaders. Closing it resigns. */
public final class Leadership extends Grant {
  Leadership(Contest.Won won) {
    super(won, "term", "election/resign");
  }

  /** Publishes a new value. Throws {@link LockLostException} if the term is over. */
  public void proclaim(String value) throws InterruptedException {
    check();
    session.ask(
        "election/proclaim",
        Wire.with(identity, "value", value.getBytes(UTF_8)),
        Transport.Kind.ORDINARY);
  }
}
