package suite

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"sync"
	"testing"

	"chorale/client/java/javatest"
	"chorale/internal/must"
)

// javaDialer returns the function that dials with the Java client. A JVM is costly to start, so all clients share one,
// and each has a connection to it. The first dial starts the JVM, and it ends with t.
func javaDialer(t *testing.T) func(*settings) driver {
	start := sync.OnceValues(func() (string, error) { return startJava(t) })
	return func(s *settings) driver {
		javatest.Require(s.t)
		port, err := start()
		must.OK(s.t, err)

		conn, err := net.Dial("tcp", "127.0.0.1:"+port)
		must.OK(s.t, err)
		context.AfterFunc(s.ctx, func() { conn.Close() })
		must.OK(s.t, json.NewEncoder(conn).Encode(s.dialing()))

		d := &processDriver{settings: s, process: &process{stdin: conn, ended: make(chan struct{})}}
		go func() {
			defer close(d.ended)
			eachLine(conn, d.dispatch)
		}()
		return d
	}
}

// startJava compiles and starts testdata/Driver.java.
func startJava(t *testing.T) (port string, err error) {
	args, err := javatest.Compile("../java", "testdata/Driver.java", t.TempDir())
	if err != nil {
		return "", err
	}

	const shortDNSCache = "-Dsun.net.inetaddr.ttl=1" // TestDNS would wait 30 s for new addresses
	const allowZstd = "--enable-native-access=ALL-UNNAMED"
	cmd := exec.CommandContext(t.Context(), "java", append(args, shortDNSCache, allowZstd, "chorale.Driver")...)
	cmd.Stderr = &logs
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := cmd.Start(); err != nil {
		return "", err
	}
	t.Cleanup(func() { cmd.Wait() })

	_, err = fmt.Fscanln(stdout, &port)
	return port, err
}
