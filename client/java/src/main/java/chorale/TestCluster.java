package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.ProcessBuilder.Redirect;
import java.net.BindException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * A real cluster for tests, on Linux and macOS. It runs the program {@code chorale} on free ports of the loopback
 * interface. With JUnit, keep it in a static field that has the annotation {@code AutoClose}.
 *
 * <p>Its nodes are numbered from 0, and keep their addresses when they restart. They never outlive the JVM, even if
 * that is killed. It is safe for concurrent use.
 */
public final class TestCluster implements AutoCloseable {
    /** The options of {@link TestCluster#start(Options)}. Each method changes and returns this object. */
    public static final class Options {
        private int nodes = 1;
        private boolean tls;
        private String binary = System.getenv("CHORALE_BINARY");

        /** Begins with one node without TLS, whose clients have all rights. */
        public Options() {}

        /** Sets the number of nodes, from 1 to 9. A cluster needs 3 to keep working without its leader. */
        public Options nodes(int count) {
            if (count < 1 || count > 9) {
                throw new InvalidException("nodes is " + count + ": pass 1 to 9");
            }
            nodes = count;
            return this;
        }

        /** Makes the nodes require TLS and a token. */
        public Options tls() {
            tls = true;
            return this;
        }

        /** Sets the path of the program. The default is {@code $CHORALE_BINARY}, or else the one in {@code $PATH}. */
        public Options binary(Path program) {
            binary = program.toString();
            return this;
        }
    }

    private static final Duration PATIENCE = Duration.ofMinutes(2); // enough for a machine that runs many other tests
    private static final Duration POLL = Duration.ofMillis(20);
    private static final int LOG_BYTES = 16 << 10;
    private static final List<String> LISTENERS = List.of("api", "http", "raft", "gossip");

    // Each script waits for the end of its input. Only the JVM holds that pipe, so it ends even after SIGKILL.
    private static final String RUN_UNTIL_ORPHANED =
            "exec 3<&0; (trap '' HUP TERM; read _ <&3; kill -KILL $$) & exec \"$@\" </dev/null 3<&-";
    private static final String REMOVE_ONCE_ORPHANED =
            "trap '' HUP INT TERM; read _ || sleep 1; rm -rf \"$1\""; // the nodes need a moment to die

    private final String binary;
    private final int nodes;
    private final boolean tls;
    private final Path dir;
    private final Process janitor;
    private final Scope scope = new Scope("the test cluster is closed: start another one");

    private final List<Integer> ports = new ArrayList<>(); // of each listener of each node
    private final List<Socket> reservations = new ArrayList<>();
    private final List<Cluster> admins = new ArrayList<>(); // each asks one node, and has all rights
    private final Map<Integer, Process> running = new TreeMap<>();
    private final List<Client> clients = new ArrayList<>();
    private String token;

    private TestCluster(Options options) throws IOException {
        binary = find(options.binary == null || options.binary.isEmpty() ? "chorale" : options.binary);
        nodes = options.nodes;
        tls = options.tls;
        dir = Files.createTempDirectory("chorale-");
        janitor = spawn(Redirect.DISCARD, List.of("/bin/sh", "-c", REMOVE_ONCE_ORPHANED, "sh", dir.toString()));
    }

    /** Starts one node without TLS. */
    public static TestCluster start() {
        return start(new Options());
    }

    /** Starts a cluster, and returns when all its nodes are ready. */
    public static TestCluster start(Options options) {
        TestCluster cluster = null;
        try {
            cluster = new TestCluster(options);
            cluster.setUp();
            return cluster;
        } catch (IOException | RuntimeException e) {
            if (cluster != null) {
                cluster.close();
            }
            throw e instanceof IOException failure ? new UncheckedIOException(failure) : (RuntimeException) e;
        }
    }

    private synchronized void setUp() throws IOException {
        while (ports.size() < nodes * LISTENERS.size()) {
            ports.add(reservePort());
        }
        if (tls) {
            run("certs", "ca", "--dir", dir.toString());
        }

        for (int node = 0; node < nodes; node++) {
            var admin = new DialOptions(address(node, "http")).connectTimeout(PATIENCE).onWait(wait -> {});
            if (tls) {
                run("certs", "node", id(node), "--dir", dir.toString());
                admin.tlsCa(tlsCa()).tlsCert(file(node, ".crt"), file(node, ".key"));
            }
            admins.add(new Cluster(admin));
        }

        restart();
        if (tls) {
            token = createToken(tokenRequest("test-cluster").with("admin", "**").with("operate", true));
        }
    }

    /** Returns the HTTP addresses of the nodes. */
    public List<String> addresses() {
        return IntStream.range(0, nodes).mapToObj(node -> address(node, "http")).toList();
    }

    /** Returns the addresses for Go programs and the command {@code chorale}. */
    public List<String> grpcAddresses() {
        return IntStream.range(0, nodes).mapToObj(node -> address(node, "api")).toList();
    }

    /** Returns the file of the CA, or null without TLS. */
    public Path tlsCa() {
        return tls ? dir.resolve("ca.crt") : null;
    }

    /** Returns the secret of a token that has all rights, or null without TLS. */
    public String token() {
        return token;
    }

    /** Creates a token that may publish and subscribe within these filters, and returns its secret. */
    public String createToken(String name, List<String> publish, List<String> subscribe) {
        return createToken(tokenRequest(name).with("publish", publish).with("subscribe", subscribe));
    }

    /** Returns new options for a client of all nodes. It has all rights, unless you set another token. */
    public DialOptions dialOptions() {
        var options = new DialOptions(addresses().toArray(String[]::new)).connectTimeout(PATIENCE);
        return tls ? options.tlsCa(tlsCa()).token(token) : options;
    }

    /** Returns a new client with {@link #dialOptions}. It is closed with the cluster. */
    public synchronized Client client() {
        scope.checkOpen();
        Client client = Client.dial(dialOptions());
        clients.add(client);
        return client;
    }

    /** Waits until a running node leads, and returns its number. */
    public synchronized int leader() {
        for (long began = System.nanoTime(); System.nanoTime() - began < PATIENCE.toNanos(); scope.sleep(POLL)) {
            for (int node : running.keySet()) {
                if (status(node).text("leader_id").equals(id(node))) {
                    return node;
                }
            }
        }
        throw new UnavailableException("the cluster has no leader: a majority of the nodes must run");
    }

    /** Kills the leader, and returns its number. It doesn't wait for the next election. */
    public synchronized int killLeader() {
        int node = leader();
        kill(node);
        return node;
    }

    /** Kills a node, if it runs. It keeps its files. */
    public synchronized void kill(int node) {
        Process process = running.remove(Objects.checkIndex(node, nodes));
        if (process != null) {
            process.destroyForcibly().onExit().join();
        }
    }

    /** Starts all nodes that were killed, and waits until they are ready. */
    public synchronized void restart() {
        scope.checkOpen();
        List<Integer> starting = IntStream.range(0, nodes).filter(node -> !running.containsKey(node)).boxed().toList();
        starting.forEach(this::startNode);

        BooleanSupplier allReady = () -> starting.stream().allMatch(node -> status(node).text("not_ready").isEmpty());
        for (long began = System.nanoTime(); !allReady.getAsBoolean(); scope.sleep(POLL)) {
            boolean allRun = running.values().stream().allMatch(Process::isAlive);
            if (!allRun || System.nanoTime() - began > PATIENCE.toNanos()) {
                throw new UnavailableException("the nodes didn't become ready:\n" + logs());
            }
        }
    }

    /** Returns the end of each node's log. */
    public String logs() {
        var all = new StringBuilder();
        for (int node = 0; node < nodes; node++) {
            try {
                byte[] log = Files.readAllBytes(file(node, ".log"));
                int start = Math.max(log.length - LOG_BYTES, 0);
                all.append(id(node)).append(":\n").append(new String(log, start, log.length - start, UTF_8));
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }
        return all.toString();
    }

    /** Closes the clients, kills the nodes, and deletes their files. */
    @Override
    public synchronized void close() {
        if (scope.isClosed()) {
            return;
        }
        scope.close();
        clients.forEach(Client::close);
        admins.forEach(admin -> admin.scope.close());
        IntStream.range(0, nodes).forEach(this::kill);

        try (var input = janitor.getOutputStream()) {
            input.write('\n');
            for (Socket reservation : reservations) {
                reservation.close();
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        janitor.onExit().join();
    }

    private static String id(int node) {
        return "n" + (node + 1);
    }

    private Path file(int node, String suffix) {
        return dir.resolve(id(node) + suffix);
    }

    private String address(int node, String listener) {
        return "127.0.0.1:" + ports.get(node * LISTENERS.size() + LISTENERS.indexOf(listener));
    }

    private static Request tokenRequest(String name) {
        return new Request("POST", "tokens/").with("name", name);
    }

    private synchronized String createToken(Request request) {
        Cluster admin = admins.get(leader());
        return admin.call(request, admin.scope).result().text("secret");
    }

    private Json status(int node) {
        Cluster admin = admins.get(node);
        Response response = admin.probe(new Request("GET", "status"), admin.nodes.shared.get(0), admin.silence.dead);
        return response != null && response.status == 200 ? response.json : new Json(Map.of("not_ready", "no answer"));
    }

    private void startNode(int node) {
        var command = new ArrayList<>(List.of("/bin/sh", "-c", RUN_UNTIL_ORPHANED, "sh", binary, "serve"));
        command.addAll(List.of("--id=" + id(node), "--data=" + file(node, ""), "--bootstrap-expect=" + nodes));
        command.addAll(List.of("--tip-size=16MiB", "--election-timeout=" + (nodes == 1 ? "200ms" : "500ms")));
        LISTENERS.forEach(listener -> command.add("--" + listener + "-addr=" + address(node, listener)));
        if (nodes > 1) {
            List<String> all = IntStream.range(0, nodes).mapToObj(other -> address(other, "gossip")).toList();
            command.add("--join=" + String.join(",", all));
        }
        if (tls) {
            command.addAll(List.of("--tls-ca=" + tlsCa(), "--gossip-key-file=" + dir.resolve("gossip.key")));
            command.addAll(List.of("--tls-cert=" + file(node, ".crt"), "--tls-key=" + file(node, ".key")));
        } else {
            command.add("--allow-anonymous");
        }

        try {
            running.put(node, spawn(Redirect.appendTo(file(node, ".log").toFile()), command));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private void run(String... arguments) throws IOException {
        Process process = spawn(Redirect.PIPE, Stream.concat(Stream.of(binary), Stream.of(arguments)).toList());
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        if (process.onExit().join().exitValue() != 0) {
            throw new IOException("chorale " + String.join(" ", arguments) + " has failed: " + output);
        }
    }

    private static Process spawn(Redirect output, List<String> command) throws IOException {
        var builder = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(output);
        builder.environment().keySet().removeIf(name -> name.startsWith("CHORALE_")); // they may name a real cluster
        return builder.start();
    }

    private static String find(String program) {
        String search = program.contains("/") ? "" : System.getenv().getOrDefault("PATH", "");
        for (String folder : search.split(File.pathSeparator, -1)) {
            Path path = Path.of(folder).resolve(program).toAbsolutePath();
            if (Files.isRegularFile(path) && Files.isExecutable(path)) {
                return path.toString();
            }
        }
        throw new InvalidException("can't find the program " + program + ": install it, or set CHORALE_BINARY");
    }

    /** Returns a free port. On Linux, it stays reserved in a way that still lets a node listen on it. */
    private int reservePort() throws IOException {
        for (int attempt = 0; attempt < 100; attempt++) {
            int port = ThreadLocalRandom.current().nextInt(10_000, 20_000); // systems assign no ephemeral ports here
            var holder = new Socket();
            reservations.add(holder);
            try {
                holder.bind(new InetSocketAddress(InetAddress.ofLiteral("127.0.0.1"), port));
            } catch (BindException e) {
                continue;
            }

            holder.setReuseAddress(true); // only after the bind
            if (!System.getProperty("os.name").equals("Linux")) {
                holder.close();
            }
            if (!ports.contains(port)) {
                return port;
            }
        }
        throw new IOException("found no free port between 10000 and 19999");
    }
}
