import chorale.*;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;

/**
 * An application for chorale-chaos that uses the Java client. Its argument is a role: "load" publishes numbered orders,
 * "work" stores an invoice for each, and "check" compares the two. "spoil" stores an invoice twice, to test the check.
 */
final class Billing {
    private static final String ORDERS = "shop/orders/";
    private static final String INVOICES = "shop/invoices/";

    public static void main(String[] args) throws InterruptedException {
        var options = new DialOptions(System.getenv("CHAOS_HTTP").split(" ")).connectTimeout(Duration.ofMinutes(2));
        try (Client client = Client.dial(options)) {
            switch (args[0]) {
                case "load" -> load(client);
                case "work" -> work(client);
                case "check" -> check(client);
                case "spoil" -> client.publish(Message.of(INVOICES + 1, "1"));
                default -> throw new IllegalArgumentException("unknown role: use load, work, check or spoil");
            }
        }
    }

    private static void load(Client client) throws InterruptedException {
        Publisher publisher = client.publisher("orders");
        for (long number = publisher.open() + 1;; number++) {
            // The check notices a publish that fails, because its number is missing.
            publisher.publishAsync(Message.of(ORDERS + number % 20, Long.toString(number)));
            Thread.sleep(10);
        }
    }

    private static void work(Client client) {
        GroupConsumer consumer = client.consumer(new ConsumerOptions("shop/billing", ORDERS + "*").slots(4));
        Runtime.getRuntime().addShutdownHook(new Thread(consumer::close));
        consumer.run(input -> {
            Delivery order = input.message();
            return List.of(Message.of(order.topic().replace(ORDERS, INVOICES), order.payload()));
        });
    }

    private static void check(Client client) {
        long orders = 0;
        Map<String, Queue<String>> due = new HashMap<>(); // by the topic of the invoice
        for (Delivery m : client.subscribe(new SubscribeOptions(ORDERS + "*", INVOICES + "*").untilTip()).messages()) {
            var unbilled = due.computeIfAbsent(m.topic().replace(ORDERS, INVOICES), topic -> new ArrayDeque<>());
            if (m.topic().startsWith(ORDERS)) {
                orders++;
                require(m.text().equals(Long.toString(orders)), "order " + m.text() + " is at place " + orders);
                unbilled.add(m.text());
            } else {
                require(m.text().equals(unbilled.poll()), "invoice " + m.text() + " is repeated or out of order");
            }
        }

        require(orders > 0, "there are no orders");
        due.values().forEach(unbilled -> require(unbilled.isEmpty(), "order " + unbilled.peek() + " has no invoice"));
        System.out.println("each of " + orders + " orders has one invoice");
    }

    private static void require(boolean holds, String otherwise) {
        if (!holds) {
            throw new AssertionError(otherwise);
        }
    }
}
