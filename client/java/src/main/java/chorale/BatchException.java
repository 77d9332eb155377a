package chorale;

import java.util.List;

/** Some or all messages of {@link Publisher#publishMany} have failed. The cause is the first of their errors. */
public final class BatchException extends ChoraleException {
    private static final long serialVersionUID = 1;

    /** What has become of one message. One of the two is null. */
    public record Outcome(Ack ack, RuntimeException error) {}

    private final transient List<Outcome> outcomes;

    public BatchException(String message, List<Outcome> outcomes) {
        super("", message);
        this.outcomes = List.copyOf(outcomes);
    }

    /** Returns the outcome of each message, in order. */
    public List<Outcome> outcomes() {
        return outcomes;
    }

    static ChoraleException of(List<Outcome> outcomes) {
        RuntimeException first = outcomes.stream().filter(o -> o.error != null).findFirst().orElseThrow().error;
        String message = "not all messages were acknowledged: " + first.getMessage();
        return new BatchException(message, outcomes).causedBy(first);
    }
}
