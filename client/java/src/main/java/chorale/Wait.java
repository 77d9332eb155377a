package chorale;

/** Says why the client is waiting. The detail is for people. See {@link DialOptions#onWait}. */
public record Wait(Reason reason, String detail) {
    /** The kinds of waits. */
    public enum Reason {
        /** A node or the token function has failed, and the client tries again. */
        OUTAGE,
        /** A quota slows the client down. */
        QUOTA
    }
}
