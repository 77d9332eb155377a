package chorale;

import java.util.List;

/** Handles the messages of a {@link GroupConsumer}. Each slot calls it from its own thread, one message at a time. */
@FunctionalInterface
public interface Handler {
    /**
     * Returns the outputs for a message, or an empty list. The cluster stores them exactly once. The call itself, and
     * so any other effect, can be repeated. The thread is interrupted if the member loses the slot.
     *
     * @throws Exception to get the message again, after a pause that doubles from 0.1 s up to 10 s. An {@link Error}
     *     has the same effect. {@link PermanentException} and {@link TemporaryException} say whether the message
     *     should become a dead letter.
     */
    List<Message> handle(Input input) throws Exception;
}
