package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** Tests retries, tokens and the end of calls against a scripted node. */
@Timeout(180)
class CallTest {
    private static final String NO_MESSAGE = "{'code':'NO_MESSAGE'}";
    private static final String EXPIRED = "{'code':'TOKEN_EXPIRED'}";
    private static final String ROTATED = "{'code':'UNAUTHENTICATED','message':'rotated'}";

    private final ScriptedNode node = new ScriptedNode();

    @AfterEach
    void stop() {
        node.close();
    }

    @Test
    void theLagIsAnErrorIfTheNodeCannotMeasureIt() throws Exception {
        try (Client client = Client.dial(node.options())) {
            var lag = new FutureTask<>(client.consumer(new ConsumerOptions("a/g", "t"))::lag);
            Thread.startVirtualThread(lag);
            node.take().reply(200, "{'lag_error':'a quota is used up'}");
            Throwable error = assertThrows(Exception.class, lag::get).getCause();
            assertTrue(error instanceof RefusedException && error.getMessage().contains("a quota is used up"));
        }
    }

    @Test
    void theFirstReadOfTheStateKnowsThatACallHasSucceeded() throws Exception {
        try (Client client = Client.dial(node.options())) {
            var published = client.publishAsync(Message.of("t", "x"));
            node.take().store();
            published.get();
            assertEquals(State.CONNECTED, client.state()); // the node never answers the check
        }
    }

    @Test
    void theStateSurvivesAnErrorAndTellsAHiddenStatusFromARefusal() throws Exception {
        var calls = new AtomicInteger();
        Callable<String> token = () -> {
            if (calls.getAndIncrement() == 0) {
                throw new NoClassDefFoundError();
            }
            return "secret";
        };

        var changes = new LinkedBlockingQueue<State>();
        try (Client client = Client.dial(node.options().token(token).onState(changes::add))) {
            assertEquals(State.DISCONNECTED, changes.take());
            node.take().reply(403, "{'code':'DENIED'}");
            assertEquals(State.CONNECTED, changes.take());
            node.take().reply(403, "{'code':'FOREIGN_HOST'}");
            assertEquals(State.DISCONNECTED, changes.take());
            node.take().reply(403, "a proxy hides the status");
            assertEquals(State.CONNECTED, changes.take());
            assertEquals(0, client.stats().retries());
        }
    }

    @Test
    void leavesANodeThatIsSilentBeforeOrAfterItsHeaders() {
        List<String> targets = new CopyOnWriteArrayList<>();
        node.serve(request -> {
            if (request.target().contains("status")) { // so only the connections are dead
                request.reply(200, "{}");
                return;
            }

            targets.add(request.target());
            if (targets.size() == 2) {
                request.stream();
            } else if (targets.size() > 2) {
                request.reply(404, NO_MESSAGE);
            }
        });

        var options = new DialOptions(node.address() + "/a/", "http://" + node.address() + "/b");
        try (Client client = Client.dial(options.stallTimeout(Duration.ofMillis(100)).onWait(wait -> {}))) {
            assertEquals(Optional.empty(), client.get("t"));
        }
        assertEquals(Set.of("/a/v1/messages/?topic=t", "/b/v1/messages/?topic=t"), Set.copyOf(targets));
    }

    @Test
    void aRefusedCallDoesNotFailOverToASilentNode() throws Exception {
        var options = new DialOptions(node.address() + "/a", node.address() + "/b").stallTimeout(Duration.ofHours(1));
        try (Client client = Client.dial(options.onWait(wait -> {}))) {
            List<String> targets = new CopyOnWriteArrayList<>();
            node.serve(request -> {
                if (request.target().contains("status")) {
                    return;
                }

                targets.add(request.target());
                if (targets.size() < 3) {
                    request.reply(503, "{'code':'UNAVAILABLE'}");
                } else {
                    request.reply(404, NO_MESSAGE);
                }
            });

            client.get("t");
            assertEquals(1, Set.copyOf(targets).size());
        }
    }

    @Test
    void anInterruptEndsACallInAVirtualThread() throws Exception {
        try (Client client = Client.dial(node.options().stallTimeout(Duration.ofHours(1)))) {
            var interrupted = new FutureTask<>(() -> client.get("t"));
            Thread caller = Thread.startVirtualThread(interrupted);
            node.take();
            caller.interrupt();
            Background.assertFails(InterruptException.class, interrupted);

            node.serve(request -> request.reply(404, NO_MESSAGE));
            var later = new FutureTask<>(() -> client.get("t"));
            Thread.startVirtualThread(later);
            assertEquals(Optional.empty(), later.get());
        }
    }

    @Test
    void givesUpOnANodeThatFreezesAfterItsHeaders() {
        node.serve(ScriptedNode.Exchange::stream);
        try (Client client = Client.dial(node.options().giveUpAfter(Duration.ofMillis(300)))) {
            assertThrows(UnavailableException.class, () -> client.get("t"));
            assertThrows(UnavailableException.class, () -> client.subscribe("t"));
        }
    }

    @Test
    void aTimeoutEndsEachKindOfRead() {
        try (Client client = Client.dial(node.options())) {
            Client hasty = client.withTimeout(Duration.ofMillis(20));
            GroupConsumer consumer = hasty.consumer(new ConsumerOptions("g"));
            for (Executable call : List.<Executable>of(() -> hasty.get("t"), () -> hasty.load("t"), hasty::topics,
                    () -> hasty.subscribe("t"), () -> hasty.page("t", 1), consumer::lag, hasty.publisher("p")::open,
                    () -> hasty.issueUserToken("u", List.of("t"), Duration.ofHours(1)))) {
                var error = assertThrows(UnavailableException.class, call);
                assertTrue(error.getMessage().contains("after 20 ms"), error.getMessage());
            }

            node.serve(request -> request.reply(404, NO_MESSAGE));
            assertEquals(Optional.empty(), client.get("t"));
        }
    }

    @Test
    void aBurstReusesTheConnectionsOfTheLastOne() throws Exception {
        int calls = 20;
        Set<InetSocketAddress> connections = new HashSet<>();
        try (Client client = Client.dial(node.options())) {
            for (int burst = 0; burst < 3; burst++) {
                var started = Stream.generate(() -> Background.start(() -> client.get("t"))).limit(calls).toList();
                List<ScriptedNode.Exchange> requests = new ArrayList<>();
                while (requests.size() < calls) {
                    requests.add(node.take());
                }

                for (var request : requests) {
                    connections.add(request.http().getRemoteAddress());
                    request.reply(404, NO_MESSAGE);
                }
                for (var call : started) {
                    call.get();
                }
            }
        }
        assertEquals(calls, connections.size());
    }

    @Test
    void aWrongAddressFailsWithoutUncertainty() {
        var options = new DialOptions("127.0.0.1:1").connectTimeout(Duration.ofMillis(1));
        try (Client client = Client.dial(options.giveUpAfter(Duration.ofHours(1)))) {
            var error = assertThrows(UnavailableException.class, () -> client.publish(Message.of("t", "")));
            assertTrue(error.getMessage().contains("127.0.0.1:1"), error.getMessage());
        }
    }

    @Test
    void aRedirectOrA404OfAProxyIsAnOutage() throws Exception {
        try (Client client = Client.dial(node.options())) {
            var call = Background.start(() -> client.get("t"));
            node.take().reply(302, "<html>");
            node.take().reply(404, "<html>");
            node.take().reply(404, NO_MESSAGE);
            assertEquals(Optional.empty(), call.get());
        }

        node.serve(request -> request.reply(404, "<html>"));
        try (Client client = Client.dial(node.options().connectTimeout(Duration.ofMillis(1)))) {
            var error = assertThrows(UnavailableException.class, () -> client.get("t"));
            assertTrue(error.getMessage().contains("HTTP 404"), error.getMessage());
        }
    }

    @Test
    void refusesUnsafeOptionsWithoutShowingSecrets() {
        for (DialOptions options : List.of(
                new DialOptions(),
                new DialOptions("example.org:7071").token("secret"),
                new DialOptions("127.0.0.1.example.org:7071").token("secret"),
                new DialOptions("https://user:secret@example.org"),
                new DialOptions("example.org").tlsCa(Path.of("missing.crt")))) {
            var error = assertThrows(InvalidException.class, () -> Client.dial(options));
            assertFalse(error.getMessage().contains("secret"));
        }
    }

    @Test
    void pausesGrowToALimitAndVary() {
        var backoff = new Backoff(20);
        List<Long> pauses = IntStream.range(0, 100).mapToObj(i -> backoff.next().toMillis()).toList();
        assertTrue(pauses.get(0) <= 20);
        assertTrue(pauses.subList(60, 100).stream().allMatch(millis -> millis >= 1000 && millis <= 2000));
        assertTrue(Set.copyOf(pauses.subList(60, 100)).size() > 10);
    }

    @Test
    void aWaitPrefersAnAnswerUntilItsNodeFailsInAnotherWay() {
        var attempts = new AtomicInteger();
        node.serve(request -> {
            if (request.target().contains("status")) {
                request.reply(200, "{}");
                return;
            }
            switch (attempts.incrementAndGet()) { // the two addresses take turns
                case 1 -> request.reply(503, "{'code':'UNAVAILABLE','message':'no quorum'}");
                case 2, 3 -> request.reply(502, "<html>Bad Gateway</html>");
                default -> request.reply(404, NO_MESSAGE);
            }
        });

        List<Boolean> namesQuorum = new CopyOnWriteArrayList<>();
        var options = new DialOptions(node.address() + "/a", node.address() + "/b").stallTimeout(Duration.ofHours(1));
        try (Client client = Client.dial(options.onWait(wait -> namesQuorum.add(wait.toString().contains("quorum"))))) {
            assertEquals(Optional.empty(), client.get("t"));
        }
        assertEquals(List.of(true, true, false), namesQuorum);
    }

    @Test
    void waitsAsLongAsAQuotaAsks() throws Exception {
        List<Wait.Reason> reasons = new CopyOnWriteArrayList<>();
        try (Client client = Client.dial(node.options().onWait(wait -> reasons.add(wait.reason())))) {
            var call = Background.start(() -> client.get("t"));
            node.take().reply(502, "<html>Bad Gateway</html>");
            var throttled = node.take();
            long before = System.nanoTime();
            throttled.reply(429, "{'code':'QUOTA_EXCEEDED','retry_after':0.3}");
            node.take().reply(404, NO_MESSAGE);

            call.get();
            assertTrue(System.nanoTime() - before >= 290_000_000);
            assertEquals(List.of(Wait.Reason.OUTAGE, Wait.Reason.QUOTA), reasons);
        }
    }

    @Test
    void concurrentCallsShareOneRenewal() throws Exception {
        var calls = new AtomicInteger();
        try (Client client = Client.dial(node.options().token(() -> "t" + calls.incrementAndGet()))) {
            var a = Background.start(() -> client.get("a"));
            var b = Background.start(() -> client.get("b"));
            for (var request : List.of(node.take(), node.take())) {
                request.reply(401, EXPIRED);
                var retry = node.take();
                assertEquals("Bearer t2", retry.header("Authorization"));
                retry.reply(404, NO_MESSAGE);
            }
            assertEquals(a.get(), b.get());
        }
    }

    @Test
    void waitsUntilTheFunctionHasAValidToken() throws Exception {
        var failed = new AtomicBoolean();
        var tokens = List.of("", "old", "old", "older", "old", "new").iterator();
        Callable<String> function = () -> {
            if (!failed.getAndSet(true)) {
                throw new IOException("the backend is down");
            }
            return tokens.next();
        };
        node.serve(request -> {
            boolean valid = request.header("Authorization").equals("Bearer new");
            request.reply(valid ? 404 : 401, valid ? NO_MESSAGE : ROTATED);
        });

        List<Wait> waits = new CopyOnWriteArrayList<>();
        try (Client client = Client.dial(node.options().token(function).onWait(waits::add))) {
            assertEquals(Optional.empty(), client.get("t"));
        }
        assertEquals(Wait.Reason.OUTAGE, waits.getLast().reason());
        assertTrue(waits.getLast().toString().contains("refuses the token: rotated"), waits.toString());
    }

    @Test
    void aRefusedTokenFailsAtOnceIfItIsFixedAndOtherwiseWhenTheClientGivesUp() {
        node.serve(request -> request.reply(request.target().contains("secret") ? 403 : 401, ROTATED));
        try (Client client = Client.dial(node.options().token(() -> "t").token("t"))) {
            assertThrows(DeniedException.class, () -> client.get("t"));
            assertEquals(0, client.stats().retries());
        }
        try (Client client = Client.dial(node.options().token(() -> "t"))) {
            assertThrows(DeniedException.class, () -> client.get("secret")); // a missing right
        }

        try (Client client = Client.dial(node.options().token(() -> "t").giveUpAfter(Duration.ofMillis(500)))) {
            ChoraleException error;
            do { // on a slow machine, the last attempt can time out
                error = assertThrows(UnavailableException.class, () -> client.get("t"));
            } while (error.getCause() instanceof IOException);
            assertTrue(error.getMessage().contains("refuses the token: rotated"), error.getMessage());
        }
    }

    @Test
    void anInterruptKeepsItsFlagAndCloseSetsNone() throws Exception {
        Client client = Client.dial(node.options());
        Callable<List<Object>> call = () -> List.of(
                assertThrows(ChoraleException.class, () -> client.get("t")).getClass(), Thread.interrupted());

        var interrupted = Background.start(call);
        node.take();
        interrupted.thread().interrupt();
        assertEquals(List.of(InterruptException.class, true), interrupted.get());

        var closed = Background.start(call);
        node.take();
        client.close();
        assertEquals(List.of(ClosedException.class, false), closed.get());
    }
}
