package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests the cluster that programs use in their tests. */
@EnabledIfEnvironmentVariable(named = "CHORALE_BINARY", matches = ".+")
@Timeout(300)
class TestClusterTest {
    @Test
    void hasTokensAndRestartsItsNodes() {
        Path ca;
        try (var cluster = TestCluster.start(new TestCluster.Options().tls())) {
            ca = cluster.tlsCa();
            String reader = cluster.createToken("reader", List.of(), List.of("a/**"));
            cluster.client().publish(Message.of("a/b", "stored"));

            assertEquals(0, cluster.killLeader());
            cluster.restart();
            try (Client limited = Client.dial(cluster.dialOptions().token(reader))) {
                assertEquals("stored", limited.get("a/b").orElseThrow().text());
                assertThrows(DeniedException.class, () -> limited.publish(Message.of("a/b", "")));
            }
        }
        assertFalse(Files.exists(ca.getParent()));
    }

    @Test
    void saysHowToProvideTheProgram() {
        var options = new TestCluster.Options().binary(Path.of("/missing/chorale"));
        var error = assertThrows(InvalidException.class, () -> TestCluster.start(options));
        assertTrue(error.getMessage().contains("CHORALE_BINARY"));
    }

    /** The program that the next test kills. */
    static final class Victim {
        public static void main(String[] args) throws IOException {
            try (var cluster = TestCluster.start()) {
                System.out.println(cluster.addresses().get(0).split(":", 2)[1]);
                System.in.read();
            }
        }
    }

    @Test
    void endsWithAKilledProcess(@TempDir Path temp) throws Exception {
        Process victim = new ProcessBuilder(ProcessHandle.current().info().command().orElseThrow(),
                "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir=" + temp, "-cp", System.getProperty("java.class.path"),
                Victim.class.getName()).redirectError(temp.resolve("errors").toFile()).start();
        try {
            int port = Integer.parseInt(victim.inputReader().readLine());
            assertTrue(listens(port));

            victim.toHandle().destroyForcibly(); // unlike the process, its handle leaves the input open
            Background.awaitThat(() -> temp.toFile().list().length == 1 && !listens(port));
        } finally {
            victim.destroyForcibly();
        }
    }

    private static boolean listens(int port) {
        try {
            new Socket(InetAddress.getLoopbackAddress(), port).close();
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
