package conclave;

import conclave.spring.ConclaveHealthIndicator;
import conclave.spring.ConclaveLifecycle;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.health.actuate.endpoint.HttpCodeStatusMapper;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.registry.HealthContributorRegistry;
import org.springframework.context.annotation.Bean;

/** The Spring Boot application of {@link SpringTest}. It prints its port once it has started. */
@EnableAutoConfiguration
class Storefront {
  private static final Duration STOP_TIMEOUT = Duration.ofSeconds(20);

  public static void main(String[] args) {
    var context = SpringApplication.run(Storefront.class, args);
    System.out.println(context.getEnvironment().getProperty("local.server.port"));
  }

  @Bean
  Client conclave() {
    return new Settings().ttl(Duration.ofSeconds(6)).connect();
  }

  @Bean
  ConclaveLifecycle orders(Client client) {
    return ConclaveLifecycle.worker(
        STOP_TIMEOUT, () -> client.queue("orders").worker(1, job -> {}));
  }

  @Bean
  ConclaveLifecycle reports(Client client) {
    return ConclaveLifecycle.worker(
        STOP_TIMEOUT, () -> client.queue("reports").worker(1, job -> exhaustMemory()));
  }

  @Bean
  ConclaveLifecycle pricing(Client client) {
    Election.Service service =
        leadership -> {
          leadership.proclaim("active");
          leadership.awaitSteppingDown();
        };
    return ConclaveLifecycle.leader(
        STOP_TIMEOUT, () -> client.election("pricing").leaderLoop("elected", service));
  }

  @Bean
  HealthIndicator conclaveHealthIndicator(Client client, Map<String, ConclaveLifecycle> loops) {
    return new ConclaveHealthIndicator(client, loops);
  }

  @Bean
  HttpServlet health(HealthContributorRegistry registry) {
    var indicator = (HealthIndicator) registry.getContributor("conclave");
    return new HttpServlet() {
      @Override
      protected void doGet(HttpServletRequest request, HttpServletResponse response) {
        Health health = indicator.health();
        response.setStatus(HttpCodeStatusMapper.getDefault().getStatusCode(health.getStatus()));
        response.setHeader("Health", health.toString());
      }
    };
  }

  /** A request waits for the lock {@code checkout}, and then for the result of a job. */
  @Bean
  HttpServlet checkout(Client client) {
    return new HttpServlet() {
      @Override
      protected void doGet(HttpServletRequest request, HttpServletResponse response)
          throws IOException {
        try {
          client.lock("checkout").close();
          JobQueue orders = client.queue("orders");
          long number = orders.put(NewJob.of("").keepResult(Duration.ofHours(1)));
          orders.result(number, STOP_TIMEOUT);
        } catch (InterruptedException e) {
          throw new IOException(e);
        }
      }
    };
  }

  /** Prints an empty line once the heap is full, and keeps it full until it gets input. */
  private static void exhaustMemory() throws IOException {
    // The first use of a class needs memory.
    System.in.available();
    System.out.flush();
    Object[] kept = null;
    // Large pieces come first, since small ones alone take many collections.
    for (int size = 1 << 16; ; size /= 16) {
      try {
        while (true) {
          var piece = new Object[Math.max(size, 1)];
          piece[0] = kept;
          kept = piece;
        }
      } catch (OutOfMemoryError e) {
        if (size == 1) {
          System.out.write('\n');
        } else if (size == 0 && System.in.available() > 0) {
          throw e;
        }
      }
    }
  }
}
