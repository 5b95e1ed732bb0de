package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;

/**
 * What a put did with one job.
 *
 * @param number that of the new job, or of the one that has its key
 * @param isDuplicate whether another job had its key. That job is unchanged, unless the put had
 *     {@link NewJob#replace}.
 */
public record Receipt(long number, boolean isDuplicate) {
  /** If jobs of one call share a new key, only the first of them is no duplicate. */
  static List<Receipt> of(JsonNode response) {
    List<Long> numbers = Wire.longs(response.path("numbers"));
    List<Long> known = Wire.longs(response.path("known"));
    var receipts = new Receipt[numbers.size()];
    for (int i = receipts.length - 1; i >= 0; i--) {
      Long number = numbers.get(i);
      receipts[i] = new Receipt(number, known.remove(number));
    }
    return List.of(receipts);
  }

  static List<Long> numbersOf(List<Receipt> receipts) {
    return receipts.stream().map(Receipt::number).toList();
  }
}
