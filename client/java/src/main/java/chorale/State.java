package chorale;

/** Says whether a client can reach its cluster. See {@link Client#state}. */
public enum State {
    /** No check has ended yet, and no call has shown that a node is ready. */
    CONNECTING,
    /** A node is ready. */
    CONNECTED,
    /** No node is ready, or none accepts the client's credentials. */
    DISCONNECTED,
    /** The program has closed the client. */
    CLOSED
}
