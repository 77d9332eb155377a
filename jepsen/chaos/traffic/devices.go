package traffic

import (
	"context"
	"net"
	"time"

	"chorale/jepsen/devices"
	"chorale/jepsen/procs"
)

// devicePause is the mean time between two messages of an MQTT client.
const devicePause = 100 * time.Millisecond

// StartDevices starts MQTT clients, of which count publish. The nodes must serve MQTT without TLS.
//
// A chaos run calls it if its scenario has devices. Package devices has the workload, which the simulation uses too.
// Here, it gets real TCP connections, and records into the same test history as the other clients.
func (r *Record) StartDevices(seed uint64, count int, nodes ...*procs.Node) *devices.Fleet {
	o := devices.Options{Seed: seed, Devices: count, Pause: devicePause, Recorder: &r.Recorder}
	addresses := map[string]string{}
	for _, n := range nodes {
		o.Nodes = append(o.Nodes, n.Name)
		addresses[n.Name] = n.MQTT
	}

	o.Dial = func(ctx context.Context, node string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addresses[node])
	}
	return devices.Start(o)
}
