package chorale;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/**
 * Provides the factory for TLS sockets, and replaces it when the TLS files change. A new key manager wouldn't be
 * enough, because resumed TLS sessions keep the old certificate. It is safe for concurrent use.
 */
final class Tls {
    private static final long CHECK_NANOS = TimeUnit.SECONDS.toNanos(1);

    private final DialOptions options;

    // Guarded by this.
    private SSLSocketFactory factory;
    private List<String> contents; // of the files with which the factory was built
    private long checkedAt = System.nanoTime();

    Tls(DialOptions options) {
        this.options = options;
        try {
            load();
        } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
            throw new InvalidException("can't load the TLS files: " + e).causedBy(e);
        }
    }

    /** Returns the same object until the files change. */
    synchronized SSLSocketFactory factory() {
        if (System.nanoTime() - checkedAt > CHECK_NANOS) {
            checkedAt = System.nanoTime();
            try {
                load();
            } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
                Cluster.warn("can't load the TLS files again, so the old ones stay in use: " + e, null);
            }
        }
        return factory;
    }

    private void load() throws IOException, GeneralSecurityException {
        String ca = read(options.tlsCa);
        String certificate = read(options.tlsCert);
        String key = read(options.tlsKey);
        List<String> current = Arrays.asList(ca, certificate, key);
        if (current.equals(contents)) {
            return;
        }

        SSLContext context = options.sslContext;
        if (ca != null || certificate != null) {
            context = SSLContext.getInstance("TLS");
            context.init(certificate == null ? null : identity(certificate, key), ca == null ? null : trust(ca), null);
        }
        factory = (context == null ? SSLContext.getDefault() : context).getSocketFactory();
        contents = current;
    }

    private static String read(Path file) throws IOException {
        return file == null ? null : Files.readString(file, ISO_8859_1);
    }

    private static TrustManager[] trust(String pem) throws IOException, GeneralSecurityException {
        KeyStore store = emptyStore();
        for (Certificate ca : certificates(pem)) {
            store.setCertificateEntry("ca" + store.size(), ca);
        }

        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static KeyManager[] identity(String chainPem, String keyPem) throws IOException, GeneralSecurityException {
        Matcher block = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-----END").matcher(keyPem);
        if (!block.find()) {
            throw new IOException("the key isn't unencrypted PKCS #8: convert it with openssl pkcs8 -topk8 -nocrypt");
        }
        Certificate[] chain = certificates(chainPem);
        var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(block.group(1)));
        PrivateKey key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(encoded);

        char[] noPassword = {};
        KeyStore store = emptyStore();
        store.setKeyEntry("client", key, noPassword, chain);
        var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, noPassword);
        return factory.getKeyManagers();
    }

    private static Certificate[] certificates(String pem) throws GeneralSecurityException {
        var in = new ByteArrayInputStream(pem.getBytes(ISO_8859_1));
        var all = CertificateFactory.getInstance("X.509").generateCertificates(in);
        if (all.isEmpty()) {
            throw new GeneralSecurityException("a file has no certificate");
        }
        return all.toArray(Certificate[]::new);
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }
}
