package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests consumer groups with real nodes. Most handlers copy the topics in/N to the topic out. */
@EnabledIfEnvironmentVariable(named = "TEST_NODES", matches = ".+")
class GroupTest extends RealCluster {
    private final String group = root + "group";
    private final ConsumerOptions options = new ConsumerOptions(group, root + "in/*").onFailure((event, e) -> {});
    private final Map<GroupConsumer, Background<?>> members = new HashMap<>();

    @AfterEach
    void noMemberHasFailed() throws Exception {
        for (var member : members.entrySet()) {
            member.getKey().close();
            member.getValue().get();
        }
    }

    private GroupConsumer join(ConsumerOptions with, Handler handler) {
        GroupConsumer consumer = client.consumer(with);
        members.put(consumer, Background.start(Executors.callable(() -> consumer.run(handler))));
        return consumer;
    }

    private List<Message> copy(Input input) {
        return List.of(message("out", input.message().text()));
    }

    /** Returns the seq of the first message. */
    private long send(String... texts) {
        return client.publishAtomic(Arrays.stream(texts).map(text -> message("in/0", text)).toList()).seq();
    }

    private List<String> awaitOutputs(int count) throws InterruptedException {
        Background.awaitThat(
                () -> stored("out").size() >= count || members.values().stream().allMatch(m -> m.future().isDone()));
        return stored("out");
    }

    private Request request(String method, String path) {
        return new Request(method, path).with("group", group);
    }

    /** Waits until operators see a failure with this reason. */
    private void awaitReport(String reason) throws InterruptedException {
        Background.awaitThat(() -> admin.call(request("GET", "skip/"), admin.scope).json.toString().contains(reason));
    }

    @Test
    void membersShareSlotsAndStoreEachOutputOnce() throws Exception {
        Set<String> busy = ConcurrentHashMap.newKeySet();
        List<String> sent = new ArrayList<>();
        Runnable round = () -> {
            for (int topic = 0; topic < 40; topic++) {
                sent.add(topic + ":" + sent.size());
                client.publishAsync(message("in/" + topic, sent.get(sent.size() - 1)));
            }
            client.publish(message("other", "")); // waits for the earlier ones
        };

        List<GroupConsumer> both = new ArrayList<>();
        for (String name : List.of("a", "b")) {
            both.add(join(options.slots(4).member(name), input -> {
                busy.add(name);
                return copy(input);
            }));
            while (!busy.contains(name)) {
                round.run();
                Thread.sleep(20);
            }
        }
        both.get(0).close();
        round.run();

        var byTopic = Collectors.groupingBy((String text) -> text.split(":")[0]);
        assertEquals(sent.stream().collect(byTopic), awaitOutputs(sent.size()).stream().collect(byTopic));
    }

    @Test
    void noFailureOfAHandlerEndsTheConsumer() throws Exception {
        List<String> kinds = List.of("interrupted", "flag", "closed", "lost", "error");
        send(kinds.toArray(String[]::new));
        join(options, input -> {
            switch (input.attempt() == 1 ? input.message().text() : "") {
                case "interrupted" -> throw new InterruptedException();
                case "flag" -> Thread.currentThread().interrupt();
                case "closed" -> throw new ClosedException("another client is closed");
                case "lost" -> throw new RefusedException("LEASE_LOST", "another lease has ended");
                case "error" -> throw new StackOverflowError();
                default -> {
                    // The second attempt succeeds.
                }
            }
            return copy(input);
        });
        assertEquals(kinds, awaitOutputs(kinds.size()));
    }

    @Test
    void aStopCommitsThePositionThatWaits() throws Exception {
        var handled = new LinkedBlockingQueue<String>();
        for (String round : List.of("a", "b")) {
            send(round + 1, round + 2);
            GroupConsumer member = join(options, input -> {
                handled.add(input.message().text());
                return List.of();
            });
            assertEquals(List.of(round + 1, round + 2), List.of(handled.take(), handled.take()));
            member.close();
        }
    }

    @Test
    void aHungHandlerKeepsItsLeaseUntilASkipInterruptsIt() throws Exception {
        long first = send("a", "hangs", "b");
        var interrupted = new CountDownLatch(1);
        join(options.timeout(Duration.ofSeconds(4)), input -> {
            if (input.message().text().equals("hangs")) {
                assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
                interrupted.countDown();
            }
            return copy(input);
        });

        awaitReport("hasn't returned"); // after 5 s, which is longer than the timeout
        assertEquals(List.of("a"), stored("out"));
        ask(request("POST", "skip/").with("seq", first + 1));
        interrupted.await();
        assertEquals(List.of("a", "b"), awaitOutputs(2));
    }

    @Test
    void aServiceWaitsForItsNewSecret() throws Exception {
        String name = UUID.randomUUID().toString();
        var create = new Request("POST", "tokens/").with("name", name).with("admin", root + "**");
        var secret = new AtomicReference<>(ask(create).text("secret"));

        try (Client service = Client.dial(options().token(secret::get).onWait(wait -> {}))) {
            Publisher feed = service.publisher("feed");
            feed.publish(message("in/0", "a"));
            var copies = service.subscribe(root + "out").messages().iterator();
            GroupConsumer consumer = service.consumer(options);
            var member = Background.start(Executors.callable(() -> consumer.run(this::copy)));
            assertEquals("a", copies.next().text());
            var next = Background.start(copies::next);

            String rotated = ask(new Request("POST", "rotate/").with("name", name)).text("secret");
            Background.awaitThat(() -> service.state() == State.DISCONNECTED);
            var published = feed.publishAsync(message("in/0", "b"));
            long retries = service.stats().retries();
            Background.awaitThat(() -> service.stats().retries() > retries + 20 || published.isDone());

            secret.set(rotated);
            published.get();
            assertEquals("b", next.get().text());
            Background.awaitThat(() -> service.state() == State.CONNECTED);
            consumer.close();
            member.get();
        }
    }

    @Test
    void aHungHandlerHoldsOnlyItsOwnSlot() throws Exception {
        send("hangs");
        var hung = new CompletableFuture<Integer>();
        var released = new CountDownLatch(1);
        join(options.slots(4), input -> {
            if (input.message().text().equals("hangs")) {
                hung.complete(input.slot());
                released.await();
            }
            return List.of(message("out", Integer.toString(input.slot())));
        });
        String hungSlot = hung.get().toString();

        client.publishMany(IntStream.range(0, 200).mapToObj(key -> message("in/" + key, "")).toList());
        Background.awaitThat(() -> stored("out").stream().distinct().count() >= 3);
        assertEquals(-1, stored("out").indexOf(hungSlot));
        released.countDown();
    }

    @Test
    void aHungHandlerDoesNotHoldUpAStop() throws Exception {
        send("a");
        var called = new CountDownLatch(1);
        GroupConsumer hung = join(options.copy().timeout(Duration.ofSeconds(2)), input -> {
            called.countDown();
            new CountDownLatch(1).await();
            return List.of();
        });
        called.await();
        hung.close();

        join(options, this::copy);
        assertEquals(List.of("a"), awaitOutputs(1));
    }

    @Test
    void aSlowMessageIsCommittedBeforeTheNext() throws Exception {
        send("a", "b");
        join(options, input -> {
            Thread.sleep(150);
            return List.of(message("out", "after " + stored("out").size()));
        });
        assertEquals(List.of("after 0", "after 1"), awaitOutputs(2));
    }

    @Test
    void closingTheClientMakesNoDeadLetters() throws Exception {
        send("a");
        Client closing = Client.dial(options());
        var mayClose = new CompletableFuture<Void>();
        holdUpClose(closing, mayClose);

        var called = new CountDownLatch(1);
        GroupConsumer consumer = closing.consumer(options.deadLetter(root + "failed", 1));
        Background.start(Executors.callable(() -> consumer.run(input -> {
            called.countDown();
            Background.start(Executors.callable(closing::close));
            while (true) {
                closing.publish(message("other", "")); // until it throws
            }
        })));
        called.await();
        consumer.close();
        mayClose.complete(null);

        send("b");
        join(options, this::copy);
        assertEquals("a", awaitOutputs(1).get(0));
    }

    /** Blocks the thread of the client's callbacks, for which close waits. */
    private void holdUpClose(Client of, CompletableFuture<Void> until) {
        Thread test = Thread.currentThread();
        Runnable block = () -> {
            if (Thread.currentThread() != test) { // a future that is already complete runs it in the caller
                until.join();
            }
        };
        of.publishAsync(message("other", "")).thenRun(block);
    }

    @Test
    void aFailingMessageHoldsUpItsSlotEvenAcrossAStop() throws Exception {
        send("a", "fails", "b");
        GroupConsumer failing = join(options, input -> {
            if (input.message().text().equals("fails")) {
                throw new IOException("attempt " + Math.min(input.attempt(), 2));
            }
            return copy(input);
        });
        awaitReport("attempt 2");
        failing.close();
        assertEquals(List.of("a"), stored("out"));

        join(options, this::copy);
        assertEquals(List.of("a", "fails", "b"), awaitOutputs(3));
    }

    @Test
    void aStopCommitsNothingAfterARefusedOutput() throws Exception {
        send("a", "refused", "b");
        List<Message> invalid = List.of(message("in//valid", ""));
        GroupConsumer stuck = join(options, input -> input.message().text().equals("refused") ? invalid : copy(input));
        awaitReport("were refused");
        stuck.close();
        assertEquals(List.of("a"), stored("out"));

        join(options, this::copy);
        assertEquals(List.of("a", "refused", "b"), awaitOutputs(3));
    }

    @Test
    void exceptionsAndRefusedOutputsBecomeDeadLetters() throws Exception {
        send("a", "refused", "b", "throws", "c");
        var repaired = new AtomicBoolean();
        join(options.deadLetter(root + "failed", 2), input -> switch (repaired.get() ? "" : input.message().text()) {
            case "refused" -> List.of(message("in//valid", ""));
            case "throws" -> throw new IOException("no");
            default -> copy(input);
        });
        assertEquals(List.of("a", "b", "c"), awaitOutputs(3));

        repaired.set(true);
        ask(request("POST", "retry/"));
        assertEquals(List.of("a", "b", "c", "refused", "throws"), awaitOutputs(5));
    }

    @Test
    void reportsAnErasureAndDoesNotUndoIt() throws Exception {
        send("secret");
        var deletion = new CompletableFuture<Deletion>();
        join(options.onDeleted(deletion::complete), input -> {
            if (input.message().text().equals("secret")) {
                ask(new Request("POST", "deletions").with("filter", root + "**").with("erase", true));
            }
            return copy(input);
        });

        assertTrue(deletion.get().erased() && deletion.get().exact());
        send("later");
        assertEquals(List.of("later"), awaitOutputs(1));
    }

    @Test
    void aGapHoldsUpItsSlotUnlessItIsAllowed() throws Exception {
        String brief = "brief/" + root + "t"; // its messages expire at once
        long before = client.publish(message("other", "")).seq();
        var both = new ConsumerOptions(group, brief, root + "in/*").onFailure((event, e) -> {});
        ask(request("POST", "groups/").with("filter", both.filters).with("after", before));
        long lost = client.publish(Message.of(brief, "lost")).seq();
        Background.awaitThat(() -> client.get(brief).isEmpty());

        GroupConsumer strict = join(both, this::copy);
        awaitReport("retention has deleted");
        strict.close();

        var gap = new CompletableFuture<Gap>();
        join(both.onExpired(gap::complete), this::copy);
        assertEquals(lost, gap.get().last());
        send("later");
        assertEquals(List.of("later"), awaitOutputs(1));
    }
}
