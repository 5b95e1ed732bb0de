package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/**
 * A fixed number of fenced shards, which the cluster spreads evenly over the live members. Slot 7
 * is the election {@code NAME/7}. Needs servers of version 0.1.4.
 */
public final class Slots {
  /**
   * What the owner of a slot does. It must return once {@link Slot#isSteppingDown}, or the slot
   * cannot move. Its thread is interrupted if the slot is lost.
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
    if (index < 0 || index >= count) {
      throw new IllegalArgumentException(
          "the index must be 0 to " + (count - 1) + ", not " + index);
    }
    return client.election(name + "/" + index).leader();
  }

  /** The members, in the order in which they joined. Linearizable. */
  public List<SlotMember> members() throws InterruptedException {
    JsonNode page =
        Wire.callNew(() -> client.transport.call("slots/list", Wire.object("name", name)));
    var members = new ArrayList<SlotMember>();
    page.at("/slots/0/members").forEach(it -> members.add(new SlotMember(it)));
    return List.copyOf(members);
  }
}
