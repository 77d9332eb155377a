import static java.nio.charset.StandardCharsets.UTF_8;

import chorale.Ack;
import chorale.Client;
import chorale.Delivery;
import chorale.Message;
import chorale.SubscribeOptions;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;

/** Runs the tasks of BenchmarkClients with the Java client. clients_test.go describes them. */
public class Clients {
    static final int BATCH = 500;
    static final int EVENTS = 5;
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
        try (var client = Client.dial(addresses); var input = new Scanner(System.in)) {
            System.out.println("ready");
            while (input.hasNext()) {
                String task = input.next();
                int count = input.nextInt();
                switch (task) {
                    case "publish" -> publish(client, count);
                    case "publish-batches" -> publishBatches(client, count);
                    case "recover-text" -> recover(client, "text", TEXT, count);
                    case "recover-binary" -> recover(client, "binary", BINARY, count);
                    case "load" -> load(client, count);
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

    static void publishBatches(Client client, int count) {
        for (int first = 0; first < count; first += BATCH) {
            List<CompletableFuture<Ack>> acks = new ArrayList<>();
            for (int i = first; i < first + BATCH; i++) {
                acks.add(client.publishAsync(Message.of("new/" + i % TOPICS, TEXT[i % TEXT.length])));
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

    static void check(boolean correct) {
        if (!correct) {
            throw new IllegalStateException("a message is wrong or missing");
        }
    }
}
