import static java.nio.charset.StandardCharsets.UTF_8;

import chorale.Ack;
import chorale.Client;
import chorale.ConsumerOptions;
import chorale.Delivery;
import chorale.DialOptions;
import chorale.Message;
import chorale.SubscribeOptions;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;

/** Runs the tasks of BenchmarkClients with the Java client. clients_test.go describes them. */
public class Clients {
    static final int BATCH = 500;
    static final int EVENTS = 5;
    static final int SLOTS = 4;
    static final int TOPICS = 100;

    static final byte[][] TEXT = new byte[251][];
    static final byte[][] BINARY = new byte[251][128];

    static {
        for (int i = 0; i < TEXT.length; i++) {
            TEXT[i] = "%0128d".formatted(i).getBytes(UTF_8);
            for (int j = 0; j < BINARY[i].length; j++) {
                BINARY[i][j] = (byte) (j % 2 == 0 ? 0xff : i);
            }
        }
    }

    public static void main(String[] addresses) {
        var options = new DialOptions(addresses).tlsCa(Path.of(System.getenv("CHORALE_TLS_CA")))
                .token(System.getenv("CHORALE_TOKEN"));
        try (var client = Client.dial(options); var input = new Scanner(System.in)) {
            System.out.println("ready");
            while (input.hasNext()) {
                String task = input.next();
                int count = input.nextInt();
                switch (task) {
                    case "publish" -> publish(client, count);
                    case "publish-batches" -> publishBatches(client, count, false);
                    case "publish-headers" -> publishBatches(client, count, true);
                    case "recover-text" -> recover(client, "text", TEXT, count);
                    case "recover-binary" -> recover(client, "binary", BINARY, count);
                    case "recover-headers" -> recover(client, "headers", TEXT, count);
                    case "load" -> load(client, count);
                    case "group" -> consume(client, count, false);
                    case "group-outputs" -> consume(client, count, true);
                    default -> throw new IllegalArgumentException(task);
                }
                System.out.println("ready");
            }
        }
    }

    static void publish(Client client, int count) {
        for (int i = 0; i < count; i++) {
            client.publish(Message.of("new/" + i % TOPICS, TEXT[i % TEXT.length]));
        }
    }

    static void publishBatches(Client client, int count, boolean withHeaders) {
        for (int first = 0; first < count; first += BATCH) {
            List<CompletableFuture<Ack>> acks = new ArrayList<>();
            for (int i = first; i < first + BATCH; i++) {
                var message = Message.of("new/" + i % TOPICS, TEXT[i % TEXT.length]);
                if (withHeaders) {
                    message = message.withHeader("type", "paid").withHeader("id", String.valueOf(i));
                }
                acks.add(client.publishAsync(message));
            }
            acks.forEach(CompletableFuture::join);
        }
    }

    static void recover(Client client, String root, byte[][] payloads, int count) {
        int i = 0;
        try (var subscription = client.subscribe(new SubscribeOptions(root + "/**").untilTip())) {
            for (Delivery message : subscription.messages()) {
                check(message.topic().equals(root + "/" + i % TOPICS));
                check(Arrays.equals(message.payload(), payloads[i % payloads.length]));
                check(!root.equals("headers") || message.header("id").orElseThrow().equals(String.valueOf(i)));
                i++;
            }
        }
        check(i == count);
    }

    static void load(Client client, int count) {
        for (int order = 0; order < count; order++) {
            List<Delivery> messages = client.load("orders/" + order).messages();
            check(messages.size() == EVENTS);
            for (int event = 0; event < EVENTS; event++) {
                check(Arrays.equals(messages.get(event).payload(), TEXT[(order * EVENTS + event) % TEXT.length]));
            }
        }
    }

    static void consume(Client client, int count, boolean withOutputs) {
        var options = new ConsumerOptions("groups/" + UUID.randomUUID(), "text/**").slots(SLOTS).keyLevels(2);
        var left = new AtomicInteger(count);
        try (var consumer = client.consumer(options)) {
            consumer.run(input -> {
                if (left.decrementAndGet() == 0) {
                    consumer.stop();
                }
                return withOutputs ? List.of(Message.of("new/outputs", input.message().payload())) : List.of();
            });
        }
    }

    static void check(boolean correct) {
        if (!correct) {
            throw new IllegalStateException("a message is wrong or missing");
        }
    }
}
