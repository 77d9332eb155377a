package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"filippo.io/age"
)

// setUp starts all servers. Call tearDown afterwards, also if it fails.
func (r *rig) setUp(ctx context.Context) error {
	if err := os.MkdirAll(r.bucket(), 0o750); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	defer r.begin("start")()
	for _, step := range []func(context.Context) error{
		r.unpack, r.startClusters, r.connect, r.configure, r.linkTarget, r.startMirror, r.startPrometheus, r.installPython,
	} {
		if err := insist(ctx, step); err != nil {
			return errors.Join(err, context.Cause(r.alive))
		}
	}
	return nil
}

func (r *rig) bucket() string { return filepath.Join(r.data, "s3", "bucket") }

// unpack takes the binary and the configuration from the package. It copies a plain binary, so that a build during
// the run doesn't change it.
func (r *rig) unpack(ctx context.Context) error {
	root := filepath.Join(r.data, "package")
	binary := filepath.Join(root, "usr", "bin", "chorale")
	cmd := exec.CommandContext(ctx, "install", "-D", r.binary, binary)
	if r.deb != "" {
		cmd = exec.CommandContext(ctx, "dpkg-deb", "--extract", r.deb, root)
		r.options.nodeFlags = append(r.options.nodeFlags, "--config", filepath.Join(root, "etc", "chorale", "chorale.conf"))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w: %s", cmd, err, out)
	}
	r.binary = binary
	version, err := exec.CommandContext(ctx, binary, "--version").Output()
	r.version = strings.TrimSpace(string(version))
	return err
}

// startStore starts the S3 server, and returns the URL for the nodes.
func (r *rig) startStore(ctx context.Context) (url string, err error) {
	if r.versitygw == "" {
		return "file://" + r.bucket(), nil
	}
	const access, secret = "LONGACCESSKEY", "long-secret-key"
	ports, err := procs.FreePorts(1)
	if err != nil {
		return "", err
	}
	cmd := exec.Command(r.versitygw, "--quiet", "--keep-alive", "--access", access, "--secret", secret,
		"--port", ports[0], "posix", filepath.Dir(r.bucket()))
	cmd.Env = append(os.Environ(), "VGW_POSIX_IO_BUFFER_SIZE=65536", "GOGC=400") // saves processor time
	r.store, err = r.spawn("s3.out", cmd)
	err = errors.Join(err, os.Setenv("AWS_ACCESS_KEY_ID", access), os.Setenv("AWS_SECRET_ACCESS_KEY", secret))
	if err != nil {
		return "", err
	}
	return "s3://bucket/history?region=us-east-1&endpoint=http://" + ports[0], wait.Retry(ctx, retryEvery, func() error {
		conn, err := net.Dial("tcp", ports[0])
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// newCluster prepares a secured cluster with one node for each name.
func (r *rig) newCluster(name string, flags []string, nodes ...string) (*procs.Cluster, error) {
	dir := filepath.Join(r.data, name)
	flags = slices.Concat([]string{"--log-json", "--pprof"}, flags, r.options.nodeFlags)
	c, err := procs.New(r.binary, dir, len(nodes), flags...)
	if err != nil {
		return nil, err
	}
	for i, n := range c.Nodes {
		n.Name, n.LogFile, n.Launch = nodes[i], filepath.Join(r.dir, nodes[i]+".log"), launch
	}
	return c, errors.Join(os.MkdirAll(dir, 0o750), c.Secure())
}

func (r *rig) startClusters(ctx context.Context) error {
	url, err := r.startStore(ctx)
	if err != nil {
		return err
	}
	flags := append(r.plan.nodeFlags(), "--object-store", url)
	r.cluster, err = r.newCluster("main", flags, "n1", "n2", "n3")
	if err != nil {
		return err
	}
	r.cluster.ServeMQTT()
	r.target, err = r.newCluster("target", r.targetFlags(), "target")
	if err != nil {
		return err
	}
	return errors.Join(r.cluster.Start(ctx), r.target.Start(ctx))
}

// connect creates the keys and the operator's tokens, and connects with them.
func (r *rig) connect(ctx context.Context) (err error) {
	r.tls, err = (client.TLSFiles{CA: caOf(r.cluster)}).Config()
	if err != nil {
		return err
	}
	r.backupKey, err = age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	r.web = &http.Client{Transport: &http.Transport{TLSClientConfig: r.tls.Clone(), IdleConnTimeout: 30 * time.Second}}
	_, r.tokens["operator"], err = r.cluster.CreateToken(ctx, "**")
	if err != nil {
		return err
	}
	_, r.tokens["target"], err = r.target.CreateToken(ctx, "**")
	if err != nil {
		return err
	}
	r.operator, err = r.dial(r.cluster, r.tokens["operator"])
	return err
}

// configure creates the other tokens and the retention policies. It is safe to repeat.
func (r *rig) configure(ctx context.Context) error {
	if _, err := admin.New(r.operator).ChangeSettings(ctx, admin.Settings{RecordPublisher: admin.On}); err != nil {
		return err
	}
	own := []string{"long/**"}
	for _, name := range append([]string{"bulk", "mirror", "visitor"}, liveSources...) {
		if err := r.createToken(ctx, name, admin.Rights{Publish: own, Subscribe: own}); err != nil {
			return err
		}
	}
	if err := r.createToken(ctx, "prometheus", admin.Rights{}); err != nil {
		return err
	}
	for _, p := range r.policies() {
		if _, err := admin.New(r.operator).SetRetention(ctx, p); err != nil {
			return err
		}
	}
	target, err := r.dial(r.target, r.tokens["target"])
	if err != nil {
		return err
	}
	defer target.Close()
	_, err = admin.New(target).SetRetention(ctx, admin.RetentionPolicy{Filter: "**", MaxAge: r.Retention})
	return err
}

// createToken rotates the token if an earlier attempt has created it.
func (r *rig) createToken(ctx context.Context, name string, rights admin.Rights) (err error) {
	r.tokens[name], err = admin.New(r.operator).CreateToken(ctx, name, admin.TokenOptions{Rights: rights})
	if errors.Is(err, client.ErrInvalid) {
		r.tokens[name], err = admin.New(r.operator).RotateToken(ctx, name)
	}
	return err
}

func (r *rig) policies() []admin.RetentionPolicy {
	return []admin.RetentionPolicy{
		{Filter: "**", MaxAge: r.Retention},
		{Filter: visitTopics + "**", MaxAge: r.visitRetention()},
		{Filter: priceTopics + "**", KeepLast: 1},
		{Filter: briefTopics + "**", MaxBytes: briefBytes},
	}
}

func (r *rig) dial(c *procs.Cluster, secret string) (*client.Client, error) {
	config, err := client.TLSFiles{CA: caOf(c)}.Config()
	if err != nil {
		return nil, err
	}
	return client.Dial(addresses(c, apiOf), client.Options{TLS: config, Token: secret, ConnectTimeout: patience})
}

// tearDown stops all processes, and reads the rest of their logs.
func (r *rig) tearDown() {
	defer r.begin("stop")()
	if r.operator != nil {
		r.operator.Close()
	}
	r.mirror.stop()
	r.prometheus.stop()
	for _, c := range []*procs.Cluster{r.cluster, r.target} {
		if c != nil {
			c.Stop()
		}
	}
	r.store.stop() // it must outlast the nodes
	if r.link != nil {
		r.link.Close()
	}
	r.readLogs()
}
