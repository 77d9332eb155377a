package chorale;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import javax.net.ssl.SSLHandshakeException;
import org.apache.hc.core5.http.ClassicHttpRequest;
import org.apache.hc.core5.http.ClassicHttpResponse;
import org.apache.hc.core5.http.io.entity.ByteArrayEntity;

/** The attempts to get a final answer to one request: failover, waiting for quotas, and renewing the token. */
final class Call {
    private static final Duration MAX_QUOTA_PAUSE = Duration.ofSeconds(5); // an operator may raise the quota meanwhile
    private static final Duration LAST_ATTEMPT = Duration.ofSeconds(1);
    /** A node that refuses a request without reading its body discards this much, and then closes the connection. */
    private static final int DISCARDED_BYTES = 256 << 10;

    /** A node's answer that it can't serve the call at the moment. */
    private record Refusal(URI node, Exception why) {}

    private final Cluster cluster;
    private final DialOptions options;
    private final Request request;
    private final Scope scope;

    private final Backoff backoff = new Backoff(20);
    private final long startedAt = System.nanoTime();
    private long healthyAt = startedAt; // when the call began, or was last throttled
    private final Map<URI, Exception> failures = new LinkedHashMap<>(); // the last one of each node since healthyAt
    private volatile Refusal refusal; // the last one since healthyAt, until its node fails in another way; or null

    Call(Cluster cluster, Request request, Scope scope) {
        this.cluster = cluster;
        this.request = request;
        this.scope = scope;
        options = cluster.options;
    }

    Response run() {
        URI node = nextNode();
        while (true) {
            try {
                Response response = authenticated(node);
                if (response.status == 429) {
                    awaitQuota(response.json);
                } else if (response.status >= 500) {
                    Json error = response.json;
                    boolean refusedByNode = response.status == 503 && error.has("code"); // a proxy's has no code
                    request.unanswered |= !refusedByNode;
                    cluster.silence.of(node).refused();
                    node = failOver(node, ChoraleException.from(response.status, error));
                } else if (response.status == 401 && cluster.tokens.canChange()) {
                    node = failOver(node, ChoraleException.from(response.status, response.json));
                } else {
                    cluster.nodes.worked(node);
                    if (response.status < 300 || response.isMissing()) {
                        cluster.watch.served = true;
                    }
                    return response;
                }
            } catch (IOException e) {
                node = failOver(node, e);
            }
        }
    }

    /** Makes an attempt whose failure the program needn't know. Returns null if there is no answer. */
    Response tryOnce(URI node) {
        try {
            return authenticated(node);
        } catch (IOException | RuntimeException | Error e) { // an Error of the token function must not end the checks
            return null;
        }
    }

    private URI nextNode() {
        var ranking = request.ranking == null ? cluster.nodes.shared : request.ranking;
        List<URI> order = cluster.nodes.inOrder(ranking, failures.keySet());
        for (URI node : order) {
            if (cluster.silence.of(node).confirm(scope)) {
                return node;
            }
            if (cluster.silence.of(node).ignoresPing()) {
                failures.putIfAbsent(node, new SocketTimeoutException("it doesn't answer"));
            }
        }
        return order.get(0);
    }

    /** Sends the request, and once more with a new token if the node refuses the current one. */
    private Response authenticated(URI node) throws IOException {
        Tokens.Token token = scope.await(cluster.tokens::get);
        Response response = attempt(node, token);
        if (response.status != 401 || token == null) {
            return response;
        }

        cluster.tokens.discard(token);
        Tokens.Token renewed = scope.await(cluster.tokens::get);
        return renewed.secret().equals(token.secret()) ? response : attempt(node, renewed);
    }

    private Response attempt(URI node, Tokens.Token token) throws IOException {
        if (Thread.currentThread().isInterrupted()) {
            throw Scope.interrupted();
        }
        Duration allowed = timeForAttempt();
        long deadline = System.nanoTime() + allowed.toNanos();
        Connection connection = cluster.connections.take(node, cluster.nodes.hostOf(node));
        var exchange = new Exchange(connection, cluster.connections, scope);

        boolean streaming = false;
        try {
            Response response = send(exchange, token, allowed);
            if (request.stream && response.status == 200) {
                response.readFirst(deadline);
                streaming = true;
            } else {
                response.readAll(deadline);
            }
            if (response.status < 300 && !request.isAnsweredBy.test(response.json)) {
                throw new IOException("the response is incomplete, or doesn't come from Chorale");
            }

            cluster.reached = true;
            cluster.id.compareAndSet(null, response.header("Chorale-Cluster"));
            return response;
        } catch (SSLHandshakeException e) {
            throw e; // in TLS 1.3, a node refuses a certificate only after the client has begun to send
        } catch (IOException | RuntimeException e) {
            request.unanswered |= connection.isConnected();
            if (request.body.length > DISCARDED_BYTES) { // a failed write can hide a response, such as 401
                cluster.tokens.discard(token);
            }
            throw e;
        } finally {
            if (!streaming) {
                exchange.scope.close();
            }
        }
    }

    /** Returns when the response begins. If the node turns out to be silent, this wait or the response fails. */
    private Response send(Exchange exchange, Tokens.Token token, Duration allowed) throws IOException {
        Connection connection = exchange.connection;
        Silence.Node watched = cluster.silence.of(connection.node);
        Runnable onSilent = () -> exchange.abort(new SocketTimeoutException(Silence.REASON));

        // The limit lasts until the response's headers, so it includes the upload. Each MiB extends it.
        long lost = cluster.silence.lost.toNanos() + cluster.silence.dead.toNanos() * (request.body.length >> 20);
        connection.deadline = System.nanoTime() + Math.min(lost, allowed.toNanos());
        connection.onHeard = watched::hear;

        ClassicHttpResponse head;
        try (Scope sending = exchange.scope.child()) {
            if (!request.probe) {
                watched.expect(sending, onSilent, () -> reportLate(connection.node));
            }
            connection.connect();
            head = connection.send(build(connection, token));
        } catch (IOException e) {
            throw exchange.explain(e);
        }

        if (!request.probe) {
            watched.expect(exchange.scope, onSilent, null);
        }
        watched.hear();
        return new Response(exchange, head, cluster.silence.streamTimeout);
    }

    private void reportLate(URI node) {
        var why = new SocketTimeoutException("no answer yet: it is busy or frozen");
        reportOutage(node, why);
    }

    /** Reports the wait. A node's answer, such as "no leader is known", says more than another node's silence. */
    private void reportOutage(URI node, Exception why) {
        Refusal answer = refusal;
        if (answer == null) {
            cluster.reportOutage(node, why, startedAt);
        } else {
            cluster.reportOutage(answer.node(), answer.why(), startedAt);
        }
    }

    /** Reports whether the program's own limit applies. Other calls try each node, and finish their last attempt. */
    private boolean hasDeadline() {
        return request.giveUpAfter == null && options.hasDeadline;
    }

    /**
     * Returns how long the next attempt may take. One that begins just before the deadline still gets a moment. If it
     * didn't, a publish that the nodes have always refused would end as uncertain.
     */
    private Duration timeForAttempt() {
        if (request.probe) {
            return request.giveUpAfter.get();
        }
        if (!hasDeadline()) {
            return Cluster.FOREVER;
        }

        Duration left = left(healthyAt, options.giveUpAfter);
        Duration least = Cluster.min(options.giveUpAfter, LAST_ATTEMPT);
        return left.compareTo(least) > 0 ? left : least;
    }

    private ClassicHttpRequest build(Connection connection, Tokens.Token token) {
        ClassicHttpRequest http = connection.newRequest(request.method, request.target());
        http.addHeader("Prefer", "wait=0"); // a node that held the request for a quota wouldn't say so
        if (request.method.equals("POST")) {
            http.addHeader("Content-Length", request.body.length);
            http.setEntity(new ByteArrayEntity(request.body, null));
        }
        if (request.stream) {
            http.addHeader("Accept", FrameDecoder.accepted());
        }

        for (var header : request.headers.entrySet()) {
            http.addHeader(header.getKey(), header.getValue());
        }
        if (token != null) {
            http.addHeader("Authorization", "Bearer ".concat(token.secret()));
        }
        if (cluster.id.get() != null) {
            http.addHeader("Chorale-Cluster", cluster.id.get());
        }
        return http;
    }

    private void awaitQuota(Json error) {
        boolean isRate = error.has("retry_after");
        Duration left = left(startedAt, limit(isRate && !options.hasDeadline ? Cluster.FOREVER : options.giveUpAfter));
        if (left.isNegative()) {
            throw ChoraleException.from(429, error);
        }

        cluster.report(ChoraleException.from(429, error), startedAt);
        Duration pause = isRate ? Cluster.min(error.seconds("retry_after"), MAX_QUOTA_PAUSE) : backoff.next();
        scope.sleep(Cluster.min(pause, left));
        healthyAt = System.nanoTime();
        failures.clear();
        refusal = null;
    }

    /** Pauses and returns the next node, or gives up. */
    private URI failOver(URI node, Exception why) {
        scope.checkOpen();
        cluster.noteFailure(node, why);
        failures.put(node, why);
        if (why instanceof ChoraleException answer && !answer.code().isEmpty()) {
            refusal = new Refusal(node, why);
        } else if (refusal != null && refusal.node().equals(node)) {
            refusal = null;
        }

        cluster.nodes.findSpares(node);
        boolean triedAll = failures.keySet().containsAll(cluster.nodes.withSpares(cluster.nodes.shared));
        Duration left = left(healthyAt, limit(options.giveUpAfter));
        boolean overdue = left.toMillis() <= 0 && (hasDeadline() || triedAll);
        if (overdue || (triedAll && addressesAreWrong())) {
            boolean hitDeadline = hasDeadline() && why instanceof SocketTimeoutException; // no fault of the node
            if (!hitDeadline) {
                cluster.nodes.failed(node); // the next call begins with another node
            }
            String all = failures.entrySet().stream().map(f -> Cluster.describe(f.getKey(), f.getValue()))
                    .collect(Collectors.joining("; "));
            String hint = cluster.reached
                    ? ""
                    : ". If the cluster is down, raise connectTimeout to wait for it. "
                            + "Otherwise check the TLS options, and use HTTP ports (7071, not 7070)";
            throw new UnavailableException(all + hint).causedBy(why);
        }

        cluster.markFailed(node);
        reportOutage(node, why);
        scope.sleep(hasDeadline() ? Cluster.min(backoff.next(), left) : backoff.next());
        return nextNode();
    }

    /** A node that accepts a connection but doesn't answer is busy, and worth waiting for. */
    private boolean addressesAreWrong() {
        Duration timeout = options.connectTimeout;
        for (Exception failure : failures.values()) {
            if (failure instanceof Connection.ConnectTimeoutException) {
                timeout = options.silentConnectTimeout;
            } else if (failure instanceof SocketTimeoutException) {
                return false;
            }
        }
        return !cluster.reached && left(startedAt, timeout).isNegative();
    }

    private Duration limit(Duration usual) {
        return request.giveUpAfter == null ? usual : request.giveUpAfter.get();
    }

    private static Duration left(long since, Duration limit) {
        return limit.minusNanos(System.nanoTime() - since);
    }
}
