package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class ResponseReaderTest {
  private static final String SIZED = "HTTP/1.1 200 OK|content-LENGTH: 4||aä\n";
  private static final String CHUNKED =
      "HTTP/1.1 200|Transfer-Encoding: chunked||1;x=y|a|3|ä\n|0|Trailer: z||";

  @Test
  void everyFramingIsReadWhereverItIsSplit() throws IOException {
    var isReusable =
        Map.of(
            SIZED,
            true,
            CHUNKED,
            true,
            "HTTP/1.1 100 Continue||" + SIZED,
            true,
            SIZED.replace("OK", "OK|Connection: Close"),
            false,
            SIZED.replace("1.1", "1.0"),
            false,
            "HTTP/1.1 200 OK||aä\n",
            false);
    for (var it : isReusable.entrySet()) {
      for (int step : List.of(1, 2, 1000)) {
        ResponseReader reader = reader(it.getKey(), step);
        assertEquals(new Response(200, "aä\n"), reader.read(null), it.getKey());
        assertEquals(it.getValue(), reader.isReusable(), it.getKey());
      }
    }
  }

  @Test
  void aStreamIsPassedOnInLines() throws IOException {
    var lines = new ArrayList<String>();
    assertEquals("c", reader("HTTP/1.1 200 OK||ä\nb\nc", 3).read(lines::add).body());
    assertEquals("x\ny", reader("HTTP/1.1 502 Bad||x\ny", 3).read(lines::add).body());
    assertEquals(List.of("ä", "b", "c"), lines);
  }

  @Test
  void aResponseThatIsIncompleteOrMalformedFails() {
    var broken = new ArrayList<String>();
    for (String whole : List.of(SIZED, CHUNKED)) {
      for (int length = 0; length < whole.length(); length++) {
        broken.add(whole.substring(0, length));
      }
    }
    broken.add(SIZED.replace("4", "-4"));
    broken.add(SIZED.replace("200", "two"));
    broken.add(SIZED.replace("OK", "x".repeat(100_000)));
    broken.add(CHUNKED.replace("|3|", "|2|"));
    broken.add(CHUNKED.replace("|3|", "|ffffffffff|"));
    for (String it : broken) {
      assertThrows(IOException.class, () -> reader(it, 1000).read(null), it);
    }
  }

  /** A bar stands for the end of a line. */
  private static ResponseReader reader(String text, int step) {
    return new ResponseReader(
        new ByteArrayInputStream(text.replace("|", "\r\n").getBytes(UTF_8)) {
          @Override
          public synchronized int read(byte[] into, int offset, int length) {
            return super.read(into, offset, Math.min(length, step));
          }
        });
  }
}
