package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.StringWriter;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Stream;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.ObjectWriteContext;
import tools.jackson.core.json.JsonFactory;

/**
 * Drives the Java client for java_test.go. It prints a port, and creates a client for each connection to that port. The
 * first line has the options. The calls and events after it are those of process_test.go.
 *
 * <p>It is in the client's package only to borrow the class Json.
 */
final class Driver {
    private static final Map<Class<?>, String> KINDS = Map.ofEntries(
            Map.entry(BatchException.class, "partial"),
            Map.entry(CancellationException.class, "canceled"),
            Map.entry(ClosedException.class, "closed"),
            Map.entry(ConditionException.class, "changed"),
            Map.entry(DeniedException.class, "denied"),
            Map.entry(ExpiredException.class, "expired"),
            Map.entry(FencedException.class, "fenced"),
            Map.entry(InterruptException.class, "canceled"),
            Map.entry(InvalidException.class, "invalid"),
            Map.entry(NoGroupException.class, "no group"),
            Map.entry(NumberReusedException.class, "number reused"),
            Map.entry(OtherClusterException.class, "other cluster"),
            Map.entry(OutOfRangeException.class, "out of range"),
            Map.entry(ProducerException.class, "number gap"),
            Map.entry(QuotaException.class, "over quota"),
            Map.entry(UnavailableException.class, "unavailable"),
            Map.entry(UncertainException.class, "uncertain"));

    private static final Map<String, Handler> FAULTS = Map.ofEntries(
            Map.entry("error", input -> raise(new IOException("\udcff"))),
            Map.entry("stack overflow", input -> Driver.FAULTS.get("stack overflow").handle(input)),
            Map.entry("out of memory", input -> List.of(Message.of("t", new byte[Integer.MAX_VALUE]))),
            Map.entry("assertion", input -> raise(new AssertionError())),
            Map.entry("interrupted", input -> raise(new InterruptedException())),
            Map.entry("unprintable", input -> raise(new Unprintable())),
            Map.entry("client's error", input -> raise(new RefusedException("LEASE_LOST", "no"))),
            Map.entry("wrong result", input -> null));

    private static final class Unprintable extends Exception {
        private static final long serialVersionUID = 1;

        @Override
        public String getMessage() {
            throw new IllegalStateException();
        }
    }

    private static final JsonFactory JSON = new JsonFactory();

    private final OutputStream output;
    private final Json settings;
    private final Client client;
    private final Map<String, Publisher> publishers = new ConcurrentHashMap<>();
    private final Map<String, GroupConsumer> consumers = new ConcurrentHashMap<>();
    private final Map<String, Subscription> subscriptions = new ConcurrentHashMap<>();
    private final List<String> changes = new CopyOnWriteArrayList<>();
    private volatile boolean databaseIsAway;
    private volatile boolean blocked;

    private Driver(OutputStream output, Json settings) {
        this.output = output;
        this.settings = settings;
        client = Client.dial(options());
    }

    public static void main(String[] args) throws IOException {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> System.exit(1));
        var server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        System.out.println(server.getLocalPort());
        while (true) {
            var socket = server.accept();
            var lines = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
            var driver = new Driver(socket.getOutputStream(), parse(lines.readLine()));
            new Thread(() -> driver.serveAll(lines)).start();
        }
    }

    private static <T extends Throwable> List<Message> raise(T thrown) throws T {
        throw thrown;
    }

    private static Json parse(String line) throws IOException {
        byte[] bytes = line.getBytes(UTF_8);
        return Json.parse(bytes, 0, bytes.length);
    }

    private DialOptions options() {
        var options = new DialOptions(settings.list("Addresses", String.class).toArray(String[]::new))
                .connectTimeout(Duration.ofNanos(settings.number("ConnectTimeout")));
        if (!settings.text("CA").isEmpty()) {
            options.tlsCa(Path.of(settings.text("CA")));
        }

        Json tuning = settings.object("Tuning");
        if (tuning.number("Deadline") > 0) {
            options.giveUpAfter(Duration.ofNanos(tuning.number("Deadline")));
        }
        if (tuning.number("CloseTimeout") > 0) {
            options.closeTimeout(Duration.ofNanos(tuning.number("CloseTimeout")));
        }
        if (tuning.flag("Patient")) {
            options.stallTimeout(Duration.ofHours(1));
        }
        if (tuning.flag("Watch")) {
            options.onState(state -> changes.add(name(state)));
        }
        if (!tuning.flag("NoCallbacks")) {
            options.onWait(wait -> {
                String reason = wait.reason() == Wait.Reason.QUOTA ? "quota" : "outage";
                emit("", false, Map.of("Reason", reason, "Kind", failure(wait.error()).get("Kind")));
            });
        }

        if (!settings.text("TokenFile").isEmpty()) {
            return options.token(() -> Files.readString(Path.of(settings.text("TokenFile"))));
        }
        if (settings.text("Token").isEmpty()) {
            return options.tlsCert(Path.of(settings.text("Cert")), Path.of(settings.text("Key")));
        }
        return options.token(settings.text("Token"));
    }

    private void serveAll(BufferedReader lines) {
        try (client; lines) {
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                Json call = parse(line);
                new Thread(() -> emit(call.text("ID"), false, serve(call))).start();
            }
        } catch (IOException e) {
            // The scenario has ended.
        }
    }

    private Map<String, Object> serve(Json call) {
        try {
            return switch (call.text("Name")) {
                case "publish" -> publish(call);
                case "open_feed" -> Map.of("Kind", "end", "Seq", publisherOf(call).open());
                case "send" -> send(call);
                case "subscribe" -> subscribe(call);
                case "catch_up" -> catchUp(call);
                case "consume" -> consume(call);
                case "create" -> create(call);
                case "close" -> publishAndClose(call);
                case "publish_many" -> burst(call);
                case "control" -> control(call.object("Control"));
                case "inspect" -> inspect(call.object("Control"));
                case "faults" -> Map.of("Text", String.join(",", FAULTS.keySet()));
                case "latest" -> client.get(topic(call)).map(Driver::describe).orElse(Map.of("Kind", "no message"));
                default -> throw new IllegalArgumentException(call.text("Name"));
            };
        } catch (RuntimeException e) {
            return failure(e);
        }
    }

    private static Message message(Json call) {
        Message message = Message.of(topic(call), bytes(call, "Payload"));
        if (bytes(call, "Header").length > 0) {
            message = message.withHeader("h", bytes(call, "Header"));
        }
        if (!call.text("Unchanged").isEmpty()) {
            message = message.withUnchanged(call.number("Since"), call.text("Unchanged"));
        }
        return message;
    }

    private static Map<String, Object> acknowledged(Ack ack) {
        return Map.of("Kind", ack.duplicate() ? "duplicate" : "stored", "Seq", ack.seq());
    }

    private Map<String, Object> publish(Json call) {
        return acknowledged(publisherOf(call).publish(message(call)));
    }

    private Map<String, Object> send(Json call) {
        Json o = call.object("Sending");
        Publisher publisher = publisherOf(call);
        List<Message> messages = o.list("Messages", Json.class).stream().map(Driver::message).toList();
        if (o.text("Cancel").equals("before")) {
            Thread.currentThread().interrupt();
        }

        try {
            if (o.text("Method").equals("many")) {
                return acknowledged(publisher.publishMany(messages).getFirst());
            }
            boolean atomic = o.text("Method").equals("atomic");
            var future = atomic ? publisher.publishAtomicAsync(messages) : publisher.publishAsync(messages.getFirst());
            emit(call.text("ID"), true, Map.of());
            if (o.text("Cancel").equals("after")) {
                future.cancel(true);
            }
            return acknowledged(future.join());
        } catch (RuntimeException e) {
            Throwable error = e instanceof CompletionException ? e.getCause() : e;
            return Map.of("Kind", KINDS.getOrDefault(error.getClass(), "unexpected error"), "Text", error.toString());
        }
    }

    private Publisher publisherOf(Json call) {
        return publishers.computeIfAbsent(call.text("Publisher"), id -> publisher(call.object("Publishing")));
    }

    private Publisher publisher(Json o) {
        Duration limit = Duration.ofNanos(o.number("GiveUpAfter"));
        Client own = limit.isZero() ? client : Client.dial(options().giveUpAfter(limit));
        if (o.number("Timeout") > 0) {
            own = own.withTimeout(Duration.ofNanos(o.number("Timeout")));
        }
        if (o.number("FirstNumber") > 0) {
            return own.publisher(o.text("Producer"), o.number("FirstNumber"));
        }
        return o.text("Producer").isEmpty() ? own.publisher() : own.publisher(o.text("Producer"));
    }

    private Map<String, Object> subscribe(Json call) {
        Json o = call.object("Reading");
        var options = new SubscribeOptions(topic(call).split(" OR "));
        if (!settings.object("Tuning").flag("NoCallbacks")) {
            options.onWarning(text -> emit(call.text("ID"), true, Map.of("Kind", "warning", "Text", text)));
        }
        if (!o.text("Position").isEmpty()) {
            options.start(Start.resume(o.text("Position")));
        }
        if (!o.text("WhereErrors").isEmpty()) {
            options.whereErrors(o.text("WhereErrors"));
        }
        if (!o.text("Where").isEmpty()) {
            options.where(o.text("Where"));
        }
        if (o.flag("UntilTip")) {
            options.untilTip();
        }
        if (o.flag("AllowGaps")) {
            options.onExpired(gap -> emit(call.text("ID"), true, describe(gap)));
        }
        if (o.flag("StopAtDeleted")) {
            options.stopAtDeleted();
        }

        Map<String, Object> last = new HashMap<>(Map.of("Kind", "end"));
        Subscription subscription = client.subscribe(options);
        subscriptions.put(o.text("Name"), subscription);
        try (subscription) {
            for (Event event : subscription) {
                boolean reported = event instanceof Gap && o.flag("AllowGaps");
                if (!reported) {
                    var fields = new HashMap<>(describe(event));
                    fields.put("Position", subscription.position());
                    if (event instanceof Delivery m) {
                        fields.put("Own", m.position());
                    } else if (event instanceof Deletion deletion) {
                        fields.put("Own", deletion.position());
                    }
                    emit(call.text("ID"), true, fields);
                }
                if (event instanceof Delivery m && new String(m.payload(), UTF_8).equals("hang")) {
                    new CompletableFuture<>().join();
                }
            }
        } catch (ChoraleException e) {
            last.putAll(failure(e));
        }
        last.put("Position", subscription.position());
        return last;
    }

    private Map<String, Object> catchUp(Json call) {
        Subscription subscription = subscriptions.get(call.object("Reading").text("Name"));
        subscription.catchUp(Duration.ofNanos(call.number("Timeout")));
        return Map.of("Kind", "end", "Seq", subscription.seq());
    }

    private Map<String, Object> consume(Json call) {
        Json o = call.object("Consuming");
        var options =
                new ConsumerOptions(o.text("Group"), o.text("Filter")).onFailure((event, error) -> overwrite(event));
        if (!o.text("DeadLetter").isEmpty()) {
            options.deadLetter(o.text("DeadLetter"), o.flag("Defaults") ? 3 : 2);
        }
        if (o.number("After") > 0) {
            options.deadLetterAfter(Duration.ofNanos(o.number("After")));
        }
        if (o.number("Slots") > 0) {
            options.slots((int) o.number("Slots")).timeout(Duration.ofNanos(o.number("Timeout")));
        }

        GroupConsumer consumer = client.consumer(options);
        consumers.put(o.text("Group"), consumer);
        consumer.run(input -> {
            var event = new HashMap<>(describe(input.message()));
            if (input.letter() != 0) {
                event.put("Kind", "retried dead letter");
            }
            emit(call.text("ID"), true, event);

            String payload = input.message().text();
            overwrite(input.message());
            if (payload.startsWith("lookup")) {
                lookUp(input);
            }
            useDatabase(payload, input);
            if (FAULTS.containsKey(payload) && input.letter() == 0) {
                return FAULTS.get(payload).handle(input);
            }
            if (payload.equals("none")) {
                return List.of();
            }
            return List.of(Message.of(payload.equals("foreign") ? "foreign" : o.text("Output"), payload));
        });
        return Map.of("Kind", "end");
    }

    private void lookUp(Input input) {
        while (blocked) {
            new CompletableFuture<>().completeOnTimeout(null, 50, MILLISECONDS).join(); // no interrupt ends the hang
        }
        client.withTimeout(Duration.ofMillis(50L * input.attempt() * input.attempt())).get(input.message().topic());
    }

    private void useDatabase(String payload, Input input) throws IOException {
        if (payload.equals("permanent") && input.letter() == 0) {
            throw new IOException(new PermanentException(new TemporaryException("bad")));
        }
        if (databaseIsAway) {
            boolean marked = payload.equals("temporary");
            throw new IOException("away", marked ? new TemporaryException(new PermanentException("away")) : null);
        }
    }

    private Map<String, Object> control(Json o) {
        GroupConsumer consumer = consumers.get(o.text("Group"));
        switch (o.text("Action")) {
            case "pause" -> consumer.pause();
            case "resume" -> consumer.resume();
            case "stop" -> consumer.stop();
            case "close" -> client.close();
            case "away" -> databaseIsAway = true;
            case "back" -> databaseIsAway = false;
            case "block" -> blocked = true;
            case "unblock" -> blocked = false;
            default -> {
                // There is nothing to do.
            }
        }
        return Map.of("Kind", "end");
    }

    private Map<String, Object> inspect(Json o) {
        ClientStats all = client.stats();
        var fields = new HashMap<String, Object>(Map.of("State", name(client.state()), "Changes", changes,
                "Published", all.published(), "Received", all.received(), "Retries", all.retries()));

        GroupConsumer consumer = consumers.get(o.text("Group"));
        if (consumer != null) {
            ConsumerStats own = consumer.stats();
            fields.putAll(Map.of("Slots", consumer.slots(), "Handled", own.handled(), "Failures", own.failures(),
                    "DeadLetters", own.deadLetters()));
        }
        if (o.text("Action").equals("lag")) {
            fields.put("Lag", consumer.lag().messages());
        }
        return Map.of("Kind", "end", "Text", toJson(fields));
    }

    private static String name(State state) {
        return state.name().toLowerCase(Locale.ROOT);
    }

    private Map<String, Object> burst(Json call) {
        Json o = call.object("Burst");
        Client timed = o.number("Timeout") == 0 ? client : client.withTimeout(Duration.ofNanos(o.number("Timeout")));
        List<CompletableFuture<Void>> calls = new ArrayList<>();
        for (int i = 0; i < o.number("Calls"); i++) {
            byte[] payload = (new String(bytes(call, "Payload"), UTF_8) + i).getBytes(UTF_8);
            Runnable publish = () -> {
                var outcome = new HashMap<String, Object>(Map.of("Payload", payload));
                try {
                    long seq = timed.publish(Message.of(topic(call), payload)).seq();
                    outcome.putAll(Map.of("Kind", "stored", "Seq", seq));
                } catch (RuntimeException e) {
                    outcome.putAll(failure(e));
                }
                emit(call.text("ID"), true, outcome);
            };
            calls.add(CompletableFuture.runAsync(publish, task -> new Thread(task).start()));
        }
        calls.forEach(CompletableFuture::join);
        return Map.of("Kind", "end");
    }

    private static void overwrite(Event event) {
        if (event instanceof Delivery message) {
            Arrays.fill(message.payload(), (byte) 0);
            for (Header header : message.headers()) {
                Arrays.fill(header.key(), (byte) 0);
                Arrays.fill(header.value(), (byte) 0);
            }
        }
    }

    private Map<String, Object> create(Json call) {
        long version = client.append(topic(call), 0, Message.of(topic(call), bytes(call, "Payload")));
        return Map.of("Kind", "stored", "Seq", version);
    }

    private Map<String, Object> publishAndClose(Json call) {
        Json o = call.object("Closing");
        Publisher publisher = client.publisher();
        Message message = Message.of(topic(call), bytes(call, "Payload"));
        var pending = Stream.generate(() -> publisher.publishAsync(message)).limit(o.number("Copies")).toList();

        if (o.flag("OnlyPublisher")) {
            publisher.close();
        } else {
            client.close();
        }

        for (var future : pending) {
            Throwable error = future.handle((ack, e) -> e).getNow(new AssertionError("it is still pending"));
            emit(call.text("ID"), true, error == null ? Map.of("Kind", "stored") : failure(error));
        }
        return Map.of("Kind", "end");
    }

    private static Map<String, Object> describe(Event event) {
        if (event instanceof Gap gap) {
            String kind = gap.cause() == Gap.Cause.REPLACED ? "replaced" : "gap";
            return Map.of("Kind", kind, "Topic", gap.filter(), "Seq", gap.last());
        }
        if (event instanceof Deletion deletion) {
            return Map.of("Kind", "deleted", "Topic", deletion.filter(), "Seq", deletion.seq());
        }
        var m = (Delivery) event;
        byte[] header = m.headers().stream().filter(h -> Arrays.equals(h.key(), new byte[] {'h'}))
                .map(Header::value).findFirst().orElse(new byte[0]);
        return Map.of("Kind", "delivered", "Seq", m.seq(), "Topic", m.topic(), "Payload", m.payload(),
                "Header", header);
    }

    private static Map<String, Object> failure(Throwable e) {
        // Revoking the token or closing during a publish leaves its outcome unknown.
        boolean cutShort = e.getCause() instanceof DeniedException || e.getCause() instanceof ClosedException;
        Throwable cause = e instanceof UncertainException && cutShort ? e.getCause() : e;
        return Map.of("Kind", KINDS.getOrDefault(cause.getClass(), "unexpected error"), "Text", e.toString());
    }

    /** Java's counterpart of invalid UTF-8 is a lone surrogate. */
    private static String topic(Json call) {
        return new String(bytes(call, "Topic"), UTF_8).replace('\ufffd', '\udcff');
    }

    private static byte[] bytes(Json call, String name) {
        return Base64.getDecoder().decode(call.text(name));
    }

    private synchronized void emit(String id, boolean more, Map<String, Object> fields) {
        var all = new HashMap<>(fields);
        all.putAll(Map.of("ID", id, "More", more));
        try {
            output.write(toJson(all).concat("\n").getBytes(UTF_8));
        } catch (IOException e) {
            // The scenario has ended.
        }
    }

    private static String toJson(Map<String, Object> fields) {
        var text = new StringWriter();
        try (JsonGenerator out = JSON.createGenerator(ObjectWriteContext.empty(), text)) {
            out.writeStartObject();
            fields.forEach((name, value) -> write(out.writeName(name), value));
            out.writeEndObject();
        }
        return text.toString();
    }

    private static void write(JsonGenerator out, Object value) {
        if (value instanceof List<?> items) {
            out.writeStartArray();
            items.forEach(item -> write(out, item));
            out.writeEndArray();
        } else if (value instanceof byte[] bytes) {
            out.writeBinary(bytes);
        } else if (value instanceof String text) {
            out.writeString(text);
        } else {
            out.writeRawValue(value.toString()); // a number or a boolean
        }
    }
}
