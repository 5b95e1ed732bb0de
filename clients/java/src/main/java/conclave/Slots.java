package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/**
 * A fixed number of fenced shards, which the cluster spreads evenly over the live members. Slot 7
 * is the election {@code NAME/7}.
 */
public final class Slots {
  /**
   * What the owner of a slot does. It must return once {@link Slot#isSteppingDown}, or only a
   * transfer can move the slot. Its thread is interrupted if the slot is lost.
   */
  @FunctionalInterface
  public interface Work {
    void serve(Slot slot) throws Exception;
  }

  final Client client;
  final String name;
  final int count;

  Slots(Client client, String name, int count) {
    if (count < 1) {
      throw new IllegalArgumentException("the count must be positive");
    }
    this.client = client;
    this.name = name;
    this.count = count;
  }

  /** Runs a {@link #loop} until this thread is interrupted. See {@link SlotLoop#run}. */
  public void serve(String value, Work work) throws InterruptedException {
    loop(value, work).run();
  }

  /**
   * A member that joins once it is {@link SlotLoop#run}, and that another thread can stop. Each of
   * its slots proclaims the value, which may have up to 1 KiB.
   */
  public SlotLoop loop(String value, Work work) {
    return new SlotLoop(this, value, work);
  }

  /** The current owner of a slot, if any. Linearizable. */
  public Optional<Election.Leader> owner(int index) throws InterruptedException {
    return election(index).leader();
  }

  /** Like {@link #transfer(int, Duration)}, within 30 seconds. */
  public Election.Leader transfer(int index) throws InterruptedException {
    return election(index).transfer();
  }

  /** Like {@link #transfer(int, String, Duration)}, to the other member with the fewest slots. */
  public Election.Leader transfer(int index, Duration within) throws InterruptedException {
    return election(index).transfer(within);
  }

  /** Like {@link #transfer(int, String, Duration)}, within 30 seconds. */
  public Election.Leader transfer(int index, String to) throws InterruptedException {
    return election(index).transfer(to);
  }

  /**
   * Moves a slot to the member with the value {@code to}, and returns the new owner. The deadline
   * and the errors are those of {@link Election#transfer(String, Duration)}.
   */
  public Election.Leader transfer(int index, String to, Duration within)
      throws InterruptedException {
    return election(index).transfer(to, within);
  }

  /**
   * Moves all slots away from the members with this value, and waits until they own none. They get
   * no slots until {@link #resume}, even if they restart. An interrupt or an outage ends the wait,
   * but not the drain. It is safe to repeat.
   *
   * @throws ConclaveException with {@code INVALID_VALUE} if the value is unknown, {@code
   *     NO_SUCCESSOR} if no other member could take the slots, and {@code TRANSFER_FAILED} if the
   *     value is resumed meanwhile
   */
  public void drain(String value) throws InterruptedException {
    var body = Wire.object("name", name, "value", value.getBytes(UTF_8));
    Transport transport = client.transport;
    transport.callWhileReachable("slots/drain", body, transport.timeout);
  }

  /** Ends the drain and the bench of this value, without waiting for slots to move. */
  public void resume(String value) throws InterruptedException {
    var body = Wire.object("name", name, "value", value.getBytes(UTF_8), "resume", true);
    client.transport.call("slots/drain", body);
  }

  /** The members, in the order in which they joined. Linearizable. */
  public List<SlotMember> members() throws InterruptedException {
    JsonNode page = client.transport.call("slots/list", Wire.object("name", name));
    var members = new ArrayList<SlotMember>();
    page.at("/slots/0/members").forEach(it -> members.add(new SlotMember(it)));
    return List.copyOf(members);
  }

  private Election election(int index) {
    if (index < 0 || index >= count) {
      throw new IllegalArgumentException(
          "the index must be 0 to " + (count - 1) + ", not " + index);
    }
    return client.election(name + "/" + index);
  }
}
