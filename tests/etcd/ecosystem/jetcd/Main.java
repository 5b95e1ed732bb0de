package check;

import io.etcd.jetcd.Client;

/** Tests jetcd against the members that check_jetcd.py runs. Exits with 1 at the first failure. */
final class Main {
    private Main() {}

    public static void main(String[] arguments) {
        try {
            Client client = Client.builder()
                .endpoints("http://10.0.0.1:2379", "http://10.0.0.2:2379", "http://10.0.0.3:2379")
                .build();
            new Calls(client).run();
            new Failover(client).run();
            client.close();
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            // jetcd's threads would keep the process alive.
            System.exit(1);
        }
        System.exit(0);
    }
}
