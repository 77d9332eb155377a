package interop

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/internal/must"
)

// Each client makes the same tour, below devices/NAME:
//
//  1. On the first node, it subscribes with a persistent session, and leaves.
//  2. On the second node, it publishes with QoS 1 and 2, and a retained message.
//  3. On the third node, it resumes the session, and gets those three messages.
//  4. On the first node, it gets the retained message.
//  5. On the second node, it replays the history, which begins with a message of Chorale's own client.
//
// It prints the topic, the QoS, the retain flag and the payload of each message that it gets.
const transcript = `ROOT/a 1 0 one
ROOT/a 2 0 two
ROOT/r 1 0 kept
ROOT/r 1 1 kept
ROOT/n 1 0 native
ROOT/a 1 0 one
ROOT/a 1 0 two
ROOT/r 1 0 kept
`

// tour says how a client connects.
type tour struct {
	name      string // of the session and of the certificate
	root      string
	nodes     []string
	five      bool // MQTT 5 instead of 3.1.1
	websocket bool
	token     string // "" if files has a certificate
	files     certs.Files
}

// program returns a client that runs a command. The tour is in its environment.
func program(command ...string) func(context.Context, tour) (string, error) {
	return func(ctx context.Context, to tour) (string, error) {
		bit := map[bool]string{true: "1"}
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "NAME="+to.name, "ROOT="+to.root, "FIVE="+bit[to.five], "WS="+bit[to.websocket],
			"TOKEN="+to.token, "CA="+to.files.CA, "CERT="+to.files.Cert, "KEY="+to.files.Key)
		for i, address := range to.nodes {
			_, port, _ := net.SplitHostPort(address)
			cmd.Env = append(cmd.Env, fmt.Sprintf("PORT%d=%s", i+1, port))
		}
		cmd.WaitDelay = patience / 100 // a child of the command may keep the output open
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
}

// debianNode runs Node.js with the modules that Debian has installed.
var debianNode = []string{"env", "NODE_PATH=/usr/share/nodejs", "node"}

var clients = []struct {
	name                 string
	old, five, websocket bool     // what it supports
	installed            []string // a command that succeeds if the Debian package is there
	run                  func(context.Context, tour) (string, error)
}{
	{"mosquitto-clients", true, true, false, []string{"which", "mosquitto_sub"}, program("sh", "testdata/tour.sh")},
	{
		"python3-paho-mqtt", true, true, true, []string{"/usr/bin/python3", "-c", "import paho.mqtt"},
		program("/usr/bin/python3", "testdata/tour.py"),
	},
	{
		"node-mqtt", true, true, true, append(debianNode, "-e", "require.resolve('mqtt')"),
		program(append(debianNode, "testdata/tour.js")...),
	},
	{"paho.mqtt.golang", true, false, true, nil, goTour(dialPaho3)},
	{"paho.golang", false, true, true, nil, goTour(dialPaho5)},
}

func TestClients(t *testing.T) {
	c := startCluster(t)
	for _, library := range clients {
		for i, way := range []struct{ five, websocket, certificate bool }{
			{false, false, false}, {false, true, true}, {true, false, true}, {true, true, false},
		} {
			if way.five && !library.five || !way.five && !library.old || way.websocket && !library.websocket {
				continue
			}
			t.Run(fmt.Sprintf("%s/%+v", library.name, way), func(t *testing.T) {
				t.Parallel()
				if library.installed != nil {
					need(t, library.name, library.installed...)
				}
				name := fmt.Sprint(library.name, "-", i)
				to := tour{name, "devices/" + name, c.mqtt, way.five, way.websocket, c.token, c.anonymous()}
				if way.certificate {
					to.token, to.files = "", c.certify(name)
				}
				c.checkTour(t, to, library.run)
			})
		}
	}
}

func (c *cluster) checkTour(t *testing.T, to tour, run func(context.Context, tour) (string, error)) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	p := must.Get(c.client.Publisher(client.PublisherOptions{}))
	must.Get(p.Publish(ctx, client.Message{Topic: to.root + "/n", Payload: []byte("native")}).Wait(ctx))
	got, err := run(ctx, to)
	if want := strings.ReplaceAll(transcript, "ROOT", to.root); got != want || err != nil {
		t.Fatalf("got %v, and:\n%s\nwant:\n%s", err, got, want)
	}
	if m := must.Get(c.client.Get(ctx, to.root+"/a", client.GetOptions{})); string(m.Payload) != "two" {
		t.Errorf("Chorale's own client gets %q", m.Payload)
	}
}
