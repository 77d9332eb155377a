package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.hc.core5.http.io.entity.ByteArrayEntity;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests a response whose bytes the test writes to a socket. */
@Timeout(180)
class ResponseTest {
    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
    private final Scope scope = new Scope("closed");
    private final Connection connection =
            new Connection(URI.create("http://127.0.0.1:" + server.getLocalPort() + "/"), "node", null);
    private final Exchange exchange = new Exchange(connection, new Connections(null, List.of(), scope), scope);
    private final Socket node;

    ResponseTest() throws IOException {
        connection.deadline = Cluster.never();
        connection.connect();
        node = server.accept();
        node.setTcpNoDelay(true);
    }

    @AfterEach
    void close() throws IOException {
        scope.close();
        node.close();
        server.close();
    }

    private static byte[] chunk(long seq) {
        byte[] frame = Frames.event("{'event':'progress','seq':" + seq + "}");
        return Frames.join((Integer.toHexString(frame.length) + "\r\n").getBytes(UTF_8), frame, "\r\n".getBytes(UTF_8));
    }

    private Response openStream(Duration timeout) throws IOException {
        String head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Type: " + FrameDecoder.CONTENT_TYPE;
        node.getOutputStream().write(Frames.join((head + "\r\n\r\n").getBytes(UTF_8), chunk(0)));
        var response = new Response(exchange, connection.send(connection.newRequest("GET", "")), timeout);
        response.readFirst(Cluster.never());
        return response;
    }

    @Test
    void aBacklogIsNoSignOfLifeAndASlowProgramIsNoSilentNode() throws Exception {
        Response response = openStream(Duration.ofMillis(1));
        var heard = new AtomicInteger();
        connection.onHeard = heard::incrementAndGet;

        node.getOutputStream().write(chunk(1));
        Thread.sleep(200);
        assertEquals(1, response.nextEvent(Cluster.never()).number("seq"));
        assertEquals(0, heard.get());
    }

    @Test
    void aReadContinuesAfterATimeoutAtAnyByte() throws Exception {
        Response response = openStream(Cluster.FOREVER);
        byte[] bytes = chunk(1);
        int sent = 0;
        for (; sent < bytes.length - "x\r\n".length(); sent++) {
            node.getOutputStream().write(bytes[sent]);
            assertNull(response.next(System.nanoTime() + 1_000_000));
        }
        node.getOutputStream().write(bytes, sent, bytes.length - sent);
        assertEquals(1, response.nextEvent(Cluster.never()).number("seq"));
    }

    @Test
    void pollsWithoutATimeoutNoticeAClosedConnection() throws Exception {
        Response response = openStream(Cluster.FOREVER);
        node.shutdownOutput();
        assertThrows(IOException.class, () -> {
            while (true) {
                assertNull(response.next(System.nanoTime()));
            }
        });
    }

    @Test
    void anUploadThatNobodyReadsEndsAtTheDeadline() {
        var request = connection.newRequest("POST", "");
        request.addHeader("Content-Length", Request.MAX_BODY_BYTES);
        request.setEntity(new ByteArrayEntity(new byte[Request.MAX_BODY_BYTES], null));
        connection.deadline = System.nanoTime() + 50_000_000;

        var error = assertThrows(IOException.class, () -> connection.send(request));
        assertTrue(exchange.explain(error).getMessage().contains("timed out"));
    }

    @Test
    void aClosedIdleConnectionIsStale() throws Exception {
        assertFalse(connection.isStale());
        node.close();
        Background.awaitThat(connection::isStale);
    }

    @Test
    void theLargestPayloadCanBeParsed() throws IOException {
        String payload = "x".repeat(16 << 20);
        String base64 = Base64.getEncoder().encodeToString(payload.getBytes(UTF_8));
        for (String field : List.of("\"payload_base64\":\"" + base64, "\"payload\":\"" + payload)) {
            byte[] line = ("{" + field + "\"}").getBytes(UTF_8);
            byte[] parsed = Json.parse(line, 0, line.length).bytes("payload", "payload_base64");
            assertArrayEquals(payload.getBytes(UTF_8), parsed);
        }
    }

    @Test
    void timesHaveAnyNumberOfDecimals() {
        for (int length = 0; length <= 9; length++) {
            String text = "2028-02-29T23:58:57" + (length == 0 ? "" : "." + "012345678".substring(0, length)) + "Z";
            assertEquals(Instant.parse(text), Delivery.parseTime(text));
        }
    }
}
