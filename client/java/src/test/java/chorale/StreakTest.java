package chorale;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;

/** Tests when a failing message becomes a dead letter, with a clock that the test sets. */
class StreakTest {
    private static final long HOUR = Duration.ofHours(1).toNanos();

    private final AtomicLong clock = new AtomicLong();
    private final GroupMember consumer = new GroupMember(null, new ConsumerOptions("g").deadLetter("failed"), null);
    private final Exception outage = new Exception("the database is away");

    @Test
    void anOutageOfTheClusterMakesNoDeadLetterUnlessTheHandlerMarksIt() {
        var streak = new Streak(consumer, clock::get);
        clock.addAndGet(HOUR);
        for (Exception cause : List.of(new UnavailableException("down"), new UncertainException("no answer"))) {
            assertFalse(streak.givesUp(false, 9, cause));
            assertFalse(streak.givesUp(true, 9, new CompletionException(cause)));
            assertTrue(streak.givesUp(false, 9, new PermanentException(cause)));
        }
        assertTrue(streak.givesUp(true, 9, new DeniedException("DENIED", "no right")));
        assertTrue(streak.givesUp(true, 9, new UncertainException("OUTCOME_FORGOTTEN", "too old")));
    }

    @Test
    void theTimeBeginsAgainAfterATemporaryError() {
        var streak = new Streak(consumer, clock::get);
        assertFalse(streak.givesUp(false, 3, new UnavailableException("down")));

        clock.addAndGet(HOUR);
        assertFalse(streak.givesUp(false, 4, outage));

        clock.addAndGet(HOUR);
        assertTrue(streak.givesUp(false, 5, outage));
    }

    @Test
    void theTimeBeginsAgainWhenAPauseEnds() {
        consumer.pause(); // while the handler is still running
        var streak = new Streak(consumer, clock::get);
        assertFalse(streak.givesUp(false, 3, outage));

        clock.addAndGet(HOUR);
        consumer.resume();
        assertFalse(streak.givesUp(false, 4, outage));

        clock.addAndGet(HOUR);
        consumer.resume(); // it ends no pause
        assertTrue(streak.givesUp(false, 5, outage));
    }
}
