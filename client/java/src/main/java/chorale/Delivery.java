package chorale;

import java.time.Instant;
import java.time.LocalDate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;

/** A stored message. It isn't a record, because it computes its position and its headers only on demand. */
public final class Delivery implements Event {
    private final long prev;
    private final Instant time;
    private final String topic;
    private final byte[] encodedHeaders; // null unless they have come in a frame. No program can change them.
    private List<Header> headers; // null until they are decoded. The list is immutable, so threads can race for it.
    private final byte[] payload;
    private final Mark mark;

    /** Creates a message for your tests. The payload isn't copied. */
    public Delivery(long seq, long prev, Instant time, String topic, List<Header> headers, byte[] payload,
            String position) {
        this(prev, time, topic, headers, null, payload, new Mark(position, seq));
    }

    /** Takes the headers in one of two forms. The other one is null, and both are if there are no headers. */
    Delivery(long prev, Instant time, String topic, List<Header> headers, byte[] encodedHeaders, byte[] payload,
            Mark mark) {
        this.prev = prev;
        this.time = time;
        this.topic = topic;
        this.headers = headers;
        this.encodedHeaders = encodedHeaders;
        this.payload = payload;
        this.mark = mark;
    }

    /** Returns the message's place in the stream of all topics. */
    public long seq() {
        return mark.seq();
    }

    /** Returns the seq of the topic's previous message, or 0. */
    public long prev() {
        return prev;
    }

    /** Returns when the cluster stored the message. */
    public Instant time() {
        return time;
    }

    /** Returns the name of the topic. */
    public String topic() {
        return topic;
    }

    /** Returns the headers, in the order in which they were published. */
    public List<Header> headers() {
        List<Header> decoded = headers;
        if (decoded == null) {
            decoded = encodedHeaders == null ? List.of() : Bodies.readHeaders(encodedHeaders);
            headers = decoded;
        }
        return decoded;
    }

    /** Returns the authenticated name of the publisher, if the cluster has recorded it. No client can forge it. */
    public Optional<String> publisher() {
        return header("chorale-publisher");
    }

    /** Returns the payload, without copying it. */
    public byte[] payload() {
        return payload;
    }

    /**
     * Returns where a new subscription continues after the message. Save it together with the message's effect, to
     * apply each message exactly once. It is empty unless the message comes from a subscription.
     */
    public String position() {
        return mark.position();
    }

    /** Returns the payload as text. Throws {@link InvalidException} if it isn't UTF-8. */
    public String text() {
        return Utf8.decode(payload);
    }

    /** Returns the first header with this key as text. Throws {@link InvalidException} if it isn't UTF-8. */
    public Optional<String> header(String key) {
        byte[] wanted = Utf8.encode(key);
        return headers().stream().filter(h -> Arrays.equals(h.key(), wanted)).findFirst()
                .map(h -> Utf8.decode(h.value()));
    }

    Mark mark() {
        return mark;
    }

    /** Returns a message that shares no array that a program can change with this one. */
    Delivery copy() {
        List<Header> copies = null;
        if (encodedHeaders == null && headers != null) {
            copies = headers.stream().map(h -> new Header(h.key().clone(), h.value().clone())).toList();
        }
        return new Delivery(prev, time, topic, copies, encodedHeaders, payload.clone(), mark);
    }

    /** Reads a message that isn't part of a subscription: the answer to a get or a load, or a dead letter. */
    static Delivery from(Json m) {
        List<Header> headers = new ArrayList<>();
        for (Json header : m.list("headers", Json.class)) {
            headers.add(new Header(header.bytes("key", "key_base64"), header.bytes("value", "value_base64")));
        }
        return new Delivery(m.number("seq"), m.number("prev"), parseTime(m.text("time")), m.text("topic"),
                List.copyOf(headers), m.bytes("payload", "payload_base64"), m.text("position"));
    }

    /**
     * Parses a time as nodes write it, such as 2027-01-05T20:19:37.25Z. {@link Instant#parse} would cost as much as all
     * the rest of a load.
     */
    static Instant parseTime(String text) {
        LocalDate day = LocalDate.of(digits(text, 0, 4), digits(text, 5, 7), digits(text, 8, 10));
        int seconds = 3600 * digits(text, 11, 13) + 60 * digits(text, 14, 16) + digits(text, 17, 19);

        int nanos = 0;
        for (int i = 20; i < 29; i++) {
            nanos = 10 * nanos + (i < text.length() - 1 ? digits(text, i, i + 1) : 0);
        }
        return Instant.ofEpochSecond(86_400 * day.toEpochDay() + seconds, nanos);
    }

    private static int digits(String text, int start, int end) {
        return Integer.parseInt(text, start, end, 10);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Delivery d && seq() == d.seq() && prev == d.prev && time.equals(d.time)
                && topic.equals(d.topic) && headers().equals(d.headers()) && Arrays.equals(payload, d.payload);
    }

    @Override
    public int hashCode() {
        return Long.hashCode(seq());
    }

    @Override
    public String toString() {
        return "Delivery[seq=" + seq() + ", topic=" + topic + ", " + payload.length + " bytes]";
    }
}
