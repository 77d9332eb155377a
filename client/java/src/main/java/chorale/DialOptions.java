package chorale;

import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import javax.net.ssl.SSLContext;

/** The options of {@link Client#dial(DialOptions)}. Each method changes and returns this object. A client copies it. */
public final class DialOptions implements Cloneable {
    final List<String> addresses;
    Callable<String> token;
    boolean tokenIsFixed;
    boolean tls;
    Path tlsCa;
    Path tlsCert;
    Path tlsKey;
    SSLContext sslContext;
    Duration connectTimeout = Duration.ofSeconds(5);
    Duration silentConnectTimeout = Duration.ofSeconds(30);
    Duration stallTimeout = Duration.ofSeconds(3);
    Duration giveUpAfter = Duration.ofMinutes(2);
    boolean hasDeadline; // the program has set giveUpAfter
    Duration closeTimeout = Duration.ofSeconds(10);
    Consumer<Wait> onWait; // can be null
    Consumer<State> onState; // can be null

    /**
     * Takes the HTTP addresses of the nodes, such as {@code n1:7071} or {@code https://example.org/chorale}. The client
     * uses only these, in random order.
     */
    public DialOptions(String... addresses) {
        this.addresses = List.of(addresses);
    }

    /** Sets the secret of a token, or a JWT. It needs TLS, except on loopback. If it is refused, calls fail at once. */
    public DialOptions token(String secret) {
        token = () -> secret;
        tokenIsFixed = true;
        return this;
    }

    /**
     * Sets a function that returns a token. The client calls it before the first request, and again when a node refuses
     * the token. If the function throws, or a node also refuses its new result, the client waits and retries as in an
     * outage. The function must not use this client.
     */
    public DialOptions token(Callable<String> function) {
        token = function;
        tokenIsFixed = false;
        return this;
    }

    /** Turns on TLS, and trusts only the CAs in this PEM file. The client reads it again when it changes. */
    public DialOptions tlsCa(Path file) {
        tls = true;
        tlsCa = file;
        return this;
    }

    /** Turns on TLS with a client certificate in PEM files. The client reads them again when they change. */
    public DialOptions tlsCert(Path certificate, Path key) {
        tls = true;
        tlsCert = Objects.requireNonNull(certificate);
        tlsKey = Objects.requireNonNull(key);
        return this;
    }

    /** Turns on TLS with your own context, instead of PEM files. */
    public DialOptions sslContext(SSLContext context) {
        tls = true;
        sslContext = context;
        return this;
    }

    /**
     * Sets how long a call retries if no node has ever answered, and none is busy. The default is 5 s, or 30 s if an
     * address doesn't answer at all.
     */
    public DialOptions connectTimeout(Duration timeout) {
        connectTimeout = positive(timeout);
        silentConnectTimeout = connectTimeout;
        return this;
    }

    /**
     * Sets how long a node may be silent before the client leaves it for one that answers. The default is 3 s. A node
     * that answers a ping is only busy, and gets 12 times as long.
     */
    public DialOptions stallTimeout(Duration timeout) {
        stallTimeout = positive(timeout);
        return this;
    }

    /**
     * Sets how long a call waits and retries, also if a node is frozen. By default, that is 2 minutes in an outage, and
     * unlimited for a rate quota. Once they have begun, consumers and subscriptions without an end retry forever.
     */
    public DialOptions giveUpAfter(Duration timeout) {
        giveUpAfter = positive(timeout);
        hasDeadline = true;
        return this;
    }

    /**
     * Sets a function that learns why the client waits. Any thread can call it, so it must be quick and must not use
     * the client. Without it, the {@link System.Logger} {@code chorale} warns of waits that have lasted 3 s, at most
     * once per minute.
     */
    public DialOptions onWait(Consumer<Wait> listener) {
        onWait = Objects.requireNonNull(listener);
        return this;
    }

    /**
     * Sets a function that gets each change of {@link Client#state}, in order, and {@link State#CLOSED} last. One
     * background thread calls it, and checks no node meanwhile. Its exceptions are logged.
     */
    public DialOptions onState(Consumer<State> listener) {
        onState = Objects.requireNonNull(listener);
        return this;
    }

    /** Sets how long closing the client or a publisher waits for unfinished publishes. The default is 10 s. */
    public DialOptions closeTimeout(Duration timeout) {
        closeTimeout = positive(timeout);
        return this;
    }

    DialOptions copy() {
        try {
            return (DialOptions) clone();
        } catch (CloneNotSupportedException e) {
            throw new AssertionError(e);
        }
    }

    /** Checks the options, and returns the URL of each node's API. */
    List<URI> nodes() {
        if (addresses.isEmpty()) {
            throw new InvalidException("missing address: pass the nodes' HTTP addresses, such as localhost:7071");
        }
        if (sslContext != null && (tlsCa != null || tlsCert != null)) {
            throw new InvalidException("both sslContext and TLS files are set: leave out one of them");
        }

        // Streams and + on strings generate classes when they first run, so the path of a first call avoids them.
        var nodes = new LinkedHashSet<URI>();
        for (String address : addresses) {
            nodes.add(node(address));
        }
        return List.copyOf(nodes);
    }

    private URI node(String address) {
        if (address.contains(",")) {
            throw new InvalidException("an address has a comma: pass each address as an argument of its own");
        }

        String url = address.contains("://") ? address : (tls ? "https://" : "http://").concat(address);
        if (!url.matches("https?://[^/@?#][^@?#]*")) { // it may have a password, so the error doesn't show it
            throw new InvalidException("invalid address: use host:port, or an HTTP URL without a user or a query");
        }
        URI node;
        try {
            node = new URI(url.replaceFirst("/+$", "").concat("/v1/")).parseServerAuthority();
        } catch (URISyntaxException e) {
            throw new InvalidException("invalid address: " + e.getMessage());
        }

        boolean plain = node.getScheme().equals("http");
        boolean loopback = node.getHost().matches("localhost|127(\\.\\d+){3}|\\[::1]");
        if (plain && tls) {
            throw new InvalidException("TLS is set, but " + address + " doesn't use it: write https://");
        }
        if (plain && token != null && !loopback) {
            throw new InvalidException("the token would go to " + address + " unencrypted: set tlsCa, or use https://");
        }
        return node;
    }

    static Duration positive(Duration timeout) {
        if (timeout.isNegative() || timeout.isZero()) {
            throw new InvalidException("a timeout is " + timeout + ": pass a positive duration");
        }
        return Cluster.min(timeout, Cluster.FOREVER);
    }
}
