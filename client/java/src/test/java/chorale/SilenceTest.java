package chorale;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests the rule for silent nodes without a network. */
@Timeout(180)
class SilenceTest {
    private final Scope scope = new Scope("the test has ended");
    private final List<URI> addresses = Stream.of("http://a", "http://b", "http://c").map(URI::create).toList();
    private final Nodes nodes = new Nodes(addresses, node -> true);
    private final URI own = nodes.shared.get(0);
    private final URI witness = nodes.shared.get(2);
    private final Silence silence = new Silence(Duration.ofMillis(40), nodes, scope, this::ping);

    private final AtomicBoolean outage = new AtomicBoolean(true);
    /** Each ping has its own thread. Their IDs give the order of the pings, even if the threads start late. */
    private final Map<Long, URI> pings = new ConcurrentSkipListMap<>();

    @AfterEach
    void stop() {
        scope.close();
    }

    /** The first ping is answered late. After that, only the second witness answers. */
    private void ping(URI node) {
        if (!outage.get()) {
            pings.put(Thread.currentThread().threadId(), node);
            if (node.equals(witness)) {
                silence.of(witness).hear();
            }
        } else if (node.equals(own)) {
            scope.sleep(Duration.ofMillis(80));
            silence.of(own).hear();
            outage.set(false);
        }
    }

    /** An outage looks like a slow node, whose steps are then longer than the limit for a ping. */
    @Test
    void asksEachWitnessInTurnAfterAnOutage() throws Exception {
        var left = new CountDownLatch(1);
        silence.of(own).expect(scope, left::countDown, null);
        left.await();

        long rounds = pings.values().stream().takeWhile(node -> !node.equals(witness)).filter(own::equals).count();
        assertTrue(rounds <= 1, "the client began again before it had asked all witnesses: " + pings.values());
    }
}
