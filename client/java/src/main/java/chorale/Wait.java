package chorale;

import java.time.Duration;

/**
 * Says why the client is waiting. See {@link DialOptions#onWait}.
 *
 * @param reason the kind of the wait
 * @param error its cause
 * @param duration how long it has lasted
 */
public record Wait(Reason reason, ChoraleException error, Duration duration) {
    /** The kinds of waits. */
    public enum Reason {
        /** A node or the token function has failed, or a node refuses its token, and the client tries again. */
        OUTAGE,
        /** A quota slows the client down. */
        QUOTA
    }

    /** Returns a line for a log. */
    @Override
    public String toString() {
        return "waiting for " + duration.toSeconds() + " s: " + error.getMessage();
    }
}
