package chorale;

import java.io.IOException;
import java.io.InputStream;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.SSLSocketFactory;
import org.apache.hc.core5.http.ClassicHttpRequest;
import org.apache.hc.core5.http.ClassicHttpResponse;
import org.apache.hc.core5.http.HttpException;
import org.apache.hc.core5.http.HttpHost;
import org.apache.hc.core5.http.config.Http1Config;
import org.apache.hc.core5.http.impl.DefaultConnectionReuseStrategy;
import org.apache.hc.core5.http.impl.io.DefaultBHttpClientConnection;
import org.apache.hc.core5.http.impl.io.SocketHolder;
import org.apache.hc.core5.http.message.BasicClassicHttpRequest;
import org.apache.hc.core5.http.protocol.HttpCoreContext;

/**
 * One connection to a node. HttpCore speaks HTTP/1.1 on it, in the caller's thread. The socket belongs to a channel,
 * because only then does an interrupt end a blocked call.
 *
 * <p>One thread at a time uses it. Any thread can call {@link #abort}.
 */
final class Connection {
    /** The address hasn't accepted a connection, or finished the TLS handshake, in time. */
    static final class ConnectTimeoutException extends SocketTimeoutException {
        private static final long serialVersionUID = 1;

        ConnectTimeoutException() {
            super("connecting has timed out");
        }
    }

    private static final Http1Config LIMITS =
            Http1Config.custom().setMaxLineLength(64 << 10).setMaxHeaderCount(1000).build();
    /** A request of this size fits into every kernel's send buffer, so writing it can't block. */
    private static final int BUFFERED_BYTES = 4 << 10;
    private static final long RECENT_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

    final URI node;
    /** It is null without TLS. */
    final SSLSocketFactory tls;
    /** When reads time out, as a value of {@link System#nanoTime}. A read that has timed out can be repeated. */
    long deadline;
    /** It runs when bytes arrive that the node has sent recently. */
    Runnable onHeard = () -> {};
    /** When the connection was put into the pool. */
    long idleSince;

    private final String host; // the name that the program has given, also if the node is a spare
    private final String authority;
    private final SocketChannel channel = SocketChannel.open();
    private volatile IOException abortedWith;
    private Http http; // null until it is connected
    private String basePath; // the whole URL if a proxy reads the requests
    private boolean reusable;

    Connection(URI node, String host, SSLSocketFactory tls) throws IOException {
        this.node = node;
        this.host = host;
        this.tls = tls;
        authority = node.getPort() < 0 ? host : String.join(":", host, Integer.toString(node.getPort()));
        basePath = node.getRawPath();
    }

    boolean isConnected() {
        return http != null;
    }

    /** Connects before the deadline, unless that is done. It obeys the JVM's settings for HTTP proxies. */
    void connect() throws IOException {
        if (isConnected()) {
            return;
        }

        int port = node.getPort() >= 0 ? node.getPort() : tls == null ? 80 : 443;
        ProxySelector proxies = ProxySelector.getDefault();
        URI named = host.equals(node.getHost()) ? node : URI.create(node.getScheme() + "://" + authority);
        Proxy proxy = proxies == null ? Proxy.NO_PROXY : proxies.select(named).get(0);
        var via = proxy.type() == Proxy.Type.HTTP ? (InetSocketAddress) proxy.address() : null;
        var address = via == null
                ? new InetSocketAddress(node.getHost(), port)
                : new InetSocketAddress(via.getHostString(), via.getPort());
        if (address.isUnresolved()) {
            throw new ConnectException("can't find the host " + address.getHostString());
        }

        try {
            Socket socket = channel.socket();
            socket.setTcpNoDelay(true);
            socket.connect(address, millisLeft());
            if (via != null && tls == null) {
                basePath = node.toString();
            } else if (via != null) {
                tunnel(socket, node.getHost() + ":" + port);
            }
            http = new Http(tls == null ? socket : secure(socket, port));
        } catch (SocketTimeoutException e) {
            throw new ConnectTimeoutException();
        } catch (ConnectException e) {
            throw new ConnectException("can't connect: " + e.getMessage());
        }
    }

    private void tunnel(Socket socket, String target) throws IOException {
        var request = new BasicClassicHttpRequest("CONNECT", (HttpHost) null, target);
        request.addHeader("Host", target);
        int status = new Http(socket).exchange(request).getCode();
        if (status != 200) {
            throw new IOException("the JVM's HTTP proxy has answered " + status);
        }
    }

    /** Checks the certificate only against the host name. Otherwise, a forged DNS answer could get the token. */
    private Socket secure(Socket plain, int port) throws IOException {
        String name = host.startsWith("[") ? host.substring(1, host.length() - 1) : host;
        var socket = (SSLSocket) tls.createSocket(plain, name, port, true);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        socket.setSSLParameters(parameters);

        socket.setSoTimeout(millisLeft());
        socket.startHandshake();
        return socket;
    }

    /** Returns a request without a body. The target is relative to the node's URL. */
    ClassicHttpRequest newRequest(String method, String target) {
        var request = new BasicClassicHttpRequest(method, (HttpHost) null, basePath.concat(target));
        request.addHeader("Host", authority);
        return request;
    }

    /** Sends a request, and returns before the deadline, when the response begins. */
    ClassicHttpResponse send(ClassicHttpRequest request) throws IOException {
        long bodyBytes = request.getEntity() == null ? 0 : request.getEntity().getContentLength();
        Future<?> watchdog = null; // a socket has no timeout for writes
        if (request.getPath().length() + bodyBytes > BUFFERED_BYTES) {
            watchdog = Alarms.at(deadline, () -> abort(timedOut()));
        }

        try {
            ClassicHttpResponse response = http.exchange(request);
            reusable = DefaultConnectionReuseStrategy.INSTANCE.keepAlive(request, response, HttpCoreContext.create());
            return response;
        } finally {
            if (watchdog != null) {
                watchdog.cancel(false);
            }
        }
    }

    /** Reports whether the connection can carry another request, once the response has been read to its end. */
    boolean isReusable() {
        return reusable;
    }

    /** Reports whether the node has closed an idle connection. A publish on it would have an unknown outcome. */
    boolean isStale() {
        try {
            channel.configureBlocking(false);
            boolean quiet = channel.read(ByteBuffer.allocate(1)) == 0;
            channel.configureBlocking(true);
            return !quiet;
        } catch (IOException e) {
            return true;
        }
    }

    /** Closes the connection without waiting, which ends a blocked call. The reason can be null. */
    void abort(IOException why) {
        abortedWith = why;
        try {
            channel.close();
        } catch (IOException e) {
            // The descriptor is released in any case.
        }
    }

    /** Returns why a call has failed with this exception. */
    IOException explain(IOException failure) {
        return abortedWith == null ? failure : abortedWith;
    }

    static SocketTimeoutException timedOut() {
        return new SocketTimeoutException("the response has timed out");
    }

    /** Rounds up, and never returns 0, which would mean no limit. */
    private int millisLeft() {
        return Math.clamp((deadline - System.nanoTime()) / 1_000_000 + 1, 1, Integer.MAX_VALUE);
    }

    /** HttpCore's side of the connection. */
    private final class Http extends DefaultBHttpClientConnection {
        Http(Socket socket) throws IOException {
            super(LIMITS);
            bind(new SocketHolder(socket) {
                @Override
                protected InputStream getInputStream(Socket same) throws IOException {
                    return new TimedInput(same);
                }
            });
        }

        ClassicHttpResponse exchange(ClassicHttpRequest request) throws IOException {
            try {
                sendRequestHeader(request);
                sendRequestEntity(request);
                flush();

                ClassicHttpResponse response = receiveResponseHeader();
                while (response.getCode() < 200) {
                    response = receiveResponseHeader();
                }
                receiveResponseEntity(response);
                return response;
            } catch (HttpException e) {
                throw new IOException("the response isn't valid HTTP: " + e.getMessage(), e);
            }
        }
    }

    /** Applies the deadline to each read, and tells new bytes from a backlog, which the node may have sent long ago. */
    private final class TimedInput extends InputStream {
        private final Socket socket;
        private final InputStream input;
        private final InputStream wire = channel.socket().getInputStream(); // below TLS
        private long emptyAt = System.nanoTime() - RECENT_NANOS; // when a read has last had to wait

        TimedInput(Socket socket) throws IOException {
            this.socket = socket;
            input = socket.getInputStream();
        }

        @Override
        public int read(byte[] target, int offset, int length) throws IOException {
            long now = System.nanoTime();
            if (input.available() == 0 && (!(socket instanceof SSLSocket) || wire.available() == 0)) {
                // A read takes at least 1 ms, so polls mostly do without it. But only a read shows a closed connection.
                if (now - deadline >= 0 && now - emptyAt < RECENT_NANOS) {
                    reusable = false;
                    throw timedOut();
                }
                emptyAt = now;
            }

            try {
                socket.setSoTimeout(millisLeft());
                int count = input.read(target, offset, length);
                if (count > 0 && now - emptyAt < RECENT_NANOS) {
                    onHeard.run();
                }
                return count;
            } catch (SocketTimeoutException e) {
                reusable = false; // HttpCore can continue a body after a timeout, but not the line that ends it
                throw timedOut();
            }
        }

        @Override
        public int read() throws IOException {
            byte[] one = new byte[1];
            return read(one, 0, 1) < 0 ? -1 : one[0] & 0xff;
        }
    }
}
