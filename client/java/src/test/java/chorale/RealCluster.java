package chorale;

import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;

/** The base of tests that use the secured cluster of client/interop. Each test has its own subtree. */
@Timeout(180)
abstract class RealCluster {
    final String root = UUID.randomUUID() + "/";
    final Client client = Client.dial(options());
    /** Makes the calls for operators, which the client lacks. */
    final Cluster admin = new Cluster(options());

    static DialOptions options() {
        return new DialOptions(System.getenv("TEST_NODES").strip().split(" "))
                .tlsCa(Path.of(System.getenv("CHORALE_TLS_CA"))).token(System.getenv("CHORALE_TOKEN"));
    }

    @AfterEach
    void closeClients() {
        client.close();
        admin.scope.close();
    }

    Json ask(Request request) {
        return admin.call(request, admin.scope).result();
    }

    Message message(String topic, String text) {
        return Message.of(root + topic, text);
    }

    static List<String> texts(List<Delivery> messages) {
        return messages.stream().map(Delivery::text).toList();
    }

    List<String> stored(String topic) {
        return texts(client.load(root + topic).messages());
    }
}
