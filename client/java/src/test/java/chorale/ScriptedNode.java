package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** An HTTP server whose answers the test writes, one request at a time. */
final class ScriptedNode implements AutoCloseable {
    /** A request that waits for its answer. In the lines of an answer, a single quote stands for a double one. */
    record Exchange(HttpExchange http, byte[] body) {
        /** Returns the number of messages in each atomic batch of a publish whose messages have no conditions. */
        List<Integer> batches() {
            List<Integer> sizes = new ArrayList<>();
            for (var in = ByteBuffer.wrap(body).order(ByteOrder.LITTLE_ENDIAN).position(4); in.hasRemaining();) {
                boolean continues = in.getInt() == 1;
                sizes.add(continues ? sizes.remove(sizes.size() - 1) + 1 : 1);
                int length = in.getInt() + in.getInt();
                in.position(in.position() + length);
            }
            return sizes;
        }

        String target() {
            return http.getRequestURI().toString();
        }

        String header(String name) {
            return http.getRequestHeaders().getFirst(name);
        }

        /** Sends frames, and leaves the response open. */
        Exchange stream(byte[]... frames) throws IOException {
            if (http.getResponseCode() < 0) {
                http.getResponseHeaders().set("Content-Type", Objects.toString(header("Accept"), "text/plain"));
                http.sendResponseHeaders(200, 0);
            }
            http.getResponseBody().write(Frames.join(frames));
            http.getResponseBody().flush();
            return this;
        }

        void reply(int status, String... lines) throws IOException {
            http.sendResponseHeaders(status, 0);
            for (String line : lines) {
                http.getResponseBody().write((line.replace('\'', '"') + "\n").getBytes(UTF_8));
            }
            http.close();
        }

        /** Accepts a publish. The seq of its first message is its first number. */
        void store() throws IOException {
            long first = Long.parseLong(header("Chorale-Number"));
            http.getResponseHeaders().set("Chorale-Next-Number", Long.toString(first + batches().size()));
            reply(201, "{'outcomes':[{'count':" + batches().size() + ",'seq':" + first + "}]}");
        }

        /** Refuses a single message, which takes its number. */
        void refuseWithNumber(String code) throws IOException {
            long next = Long.parseLong(header("Chorale-Number")) + 1;
            http.getResponseHeaders().set("Chorale-Next-Number", Long.toString(next));
            reply(207, "{'outcomes':[{'count':1,'code':'" + code + "'}]}");
        }
    }

    private final BlockingQueue<Exchange> requests = new LinkedBlockingQueue<>();
    private final HttpServer server;

    ScriptedNode() {
        try {
            server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        server.createContext("/", http -> requests.add(new Exchange(http, http.getRequestBody().readAllBytes())));
        server.start();
    }

    String address() {
        return "127.0.0.1:" + server.getAddress().getPort();
    }

    /** Returns options with which a slow machine causes no retries. */
    DialOptions options() {
        Duration hour = Duration.ofHours(1);
        return new DialOptions(address()).stallTimeout(hour).connectTimeout(hour).onWait(wait -> {});
    }

    Exchange take() throws InterruptedException {
        return requests.take();
    }

    /** Answers all further requests in the background. Tests with short timeouts use it, as retries can vary. */
    void serve(Script script) {
        Background.start(() -> {
            while (true) {
                try {
                    script.answer(take());
                } catch (IOException e) {
                    // The client has left.
                }
            }
        });
    }

    interface Script {
        void answer(Exchange exchange) throws IOException;
    }

    @Override
    public void close() {
        server.stop(0);
    }
}
