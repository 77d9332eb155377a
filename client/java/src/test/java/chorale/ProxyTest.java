package chorale;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketAddress;
import java.net.URI;
import java.util.List;
import javax.net.ssl.SSLSocketFactory;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests the JVM's HTTP proxy. It is set for a host name, so it must also apply to each IP address of that name. */
@Timeout(180)
class ProxyTest {
    private static final String NAME = "node.test";
    private static final int TLS_HANDSHAKE = 22;

    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.ofLiteral("127.0.0.1"));
    private final String address = "127.0.0.1:" + server.getLocalPort();
    private final ProxySelector usual = ProxySelector.getDefault();

    ProxyTest() throws IOException {
        var proxy = new Proxy(Proxy.Type.HTTP, server.getLocalSocketAddress());
        ProxySelector.setDefault(new ProxySelector() {
            @Override
            public List<Proxy> select(URI uri) {
                return List.of(NAME.equals(uri.getHost()) ? proxy : Proxy.NO_PROXY);
            }

            @Override
            public void connectFailed(URI uri, SocketAddress at, IOException failure) {}
        });
    }

    @AfterEach
    void close() throws IOException {
        ProxySelector.setDefault(usual);
        server.close();
    }

    private Socket request(String scheme, SSLSocketFactory tls) throws IOException {
        var connection = new Connection(URI.create(scheme + address + "/v1/"), NAME, tls);
        connection.deadline = Cluster.never();
        Background.start(() -> {
            try {
                connection.connect();
                return connection.send(connection.newRequest("GET", "status"));
            } finally {
                connection.abort(null);
            }
        });
        return server.accept();
    }

    private static BufferedReader reader(Socket socket) throws IOException {
        return new BufferedReader(new InputStreamReader(socket.getInputStream(), ISO_8859_1));
    }

    @Test
    void aPlainRequestHasTheWholeUrl() throws IOException {
        try (Socket socket = request("http://", null)) {
            assertEquals("GET http://" + address + "/v1/status HTTP/1.1", reader(socket).readLine());
        }
    }

    @Test
    void tlsGoesThroughATunnel() throws IOException {
        try (Socket socket = request("https://", (SSLSocketFactory) SSLSocketFactory.getDefault())) {
            BufferedReader in = reader(socket);
            assertEquals("CONNECT " + address + " HTTP/1.1", in.readLine());
            assertEquals("Host: " + address, in.readLine());
            assertEquals("", in.readLine());

            socket.getOutputStream().write("HTTP/1.1 200 OK\r\n\r\n".getBytes(ISO_8859_1));
            assertEquals(TLS_HANDSHAKE, in.read());
        }
    }
}
