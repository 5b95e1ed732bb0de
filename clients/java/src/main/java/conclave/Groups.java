package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The calls that change and list the groups of a queue. {@link JobQueue} documents them. */
final class Groups {
  /** The cluster's limit for one response. */
  private static final int LISTED_MAX = 1000;

  private final Transport transport;
  private final String queue;

  Groups(Transport transport, String queue) {
    this.transport = transport;
    this.queue = queue;
  }

  void configure(String group, Map<String, Object> changes) throws InterruptedException {
    call("queue/configure_group", Wire.with(changes, "group", checked(group)));
  }

  Optional<GroupInfo> named(String group) throws InterruptedException {
    return groupsOf(list(Wire.object("group", checked(group)))).stream().findFirst();
  }

  List<GroupInfo> largest(int limit, boolean isPausedOnly) throws InterruptedException {
    if (limit < 1 || limit > LISTED_MAX) {
      throw new IllegalArgumentException("the limit must be between 1 and 1,000");
    }
    var body = Wire.object("limit", limit, "by_backlog", true, "paused_only", isPausedOnly);
    return groupsOf(list(body));
  }

  List<GroupInfo> all() throws InterruptedException {
    JsonNode page = list(Map.of());
    List<GroupInfo> groups = groupsOf(page);
    while (page.path("more").asBoolean()) {
      page = list(Wire.object("after", groups.get(groups.size() - 1).name()));
      groups.addAll(groupsOf(page));
    }
    return groups;
  }

  private JsonNode list(Map<String, Object> body) throws InterruptedException {
    return call("queue/list_groups", body);
  }

  private JsonNode call(String method, Map<String, Object> body) throws InterruptedException {
    return transport.call(method, Wire.with(body, "queue", queue));
  }

  private static List<GroupInfo> groupsOf(JsonNode page) {
    var groups = new ArrayList<GroupInfo>();
    page.path("groups").forEach(group -> groups.add(new GroupInfo(group)));
    return groups;
  }

  /** A list for an empty name would have all groups. */
  private static String checked(String group) {
    if (group.isEmpty()) {
      throw new IllegalArgumentException("the group's name is empty");
    }
    return group;
  }
}
