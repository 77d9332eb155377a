//go:build linux

package testbed

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// TestInputs checks which messages count as the input of a command, and from which time.
func TestInputs(t *testing.T) {
	const own, otherPort, otherHost = "10.0.0.1:4000", "10.0.0.1:4001", "10.0.0.2:4000"
	var in inputs
	sample := func(started, now time.Duration, address string, opened int64, messages uint64) {
		s := &api.SubscriptionStatus{Address: address, OpenTime: &timestamppb.Timestamp{Seconds: opened}, Messages: messages}
		in.add([]*api.SubscriptionStatus{s}, []netip.AddrPort{netip.MustParseAddrPort(own)}, started, now)
	}

	sample(0, 1, otherPort, 1, 5000)
	sample(0, 1, otherHost, 1, 5000)
	must.Equal(t, in.subscribedSince(0), false)

	sample(0, 2, own, 1, 0)
	must.Equal(t, in.subscribedSince(0), true)
	must.Equal(t, in.subscribedSince(1), false) // its messages may be older
	must.Equal(t, in.since(0), 0)

	sample(0, 4, own, 1, 1) // 1 message, between the times 2 and 4
	sample(0, 6, own, 1, 1)
	must.Equal(t, in.subscribedSince(4), true)
	must.Equal(t, in.subscribedSince(5), false)

	sample(0, 8, own, 1, 11)     // 10 more, after the time 6
	sample(0, 10, own, 2, 100)   // another subscription, which earlier samples may have missed
	sample(11, 12, own, 3, 1000) // the first subscription of a new process

	for start, want := range map[time.Duration]int{0: 1111, 2: 1011, 3: 1010, 6: 1010, 7: 1000, 11: 1000, 12: 0} {
		if got := in.since(start); got != want {
			t.Errorf("since the time %d: got %d messages, want %d", start, got, want)
		}
	}
}

// TestSocketAddress checks that the tool finds a connection under the address that its server sees.
func TestSocketAddress(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "[::1]"} {
		t.Run(host, func(t *testing.T) {
			listener, err := net.Listen("tcp", host+":0")
			if err != nil {
				t.Skip(err)
			}
			defer listener.Close()
			defer must.Get(net.Dial("tcp", listener.Addr().String())).Close()
			accepted := must.Get(listener.Accept())
			defer accepted.Close()

			want := netip.MustParseAddrPort(accepted.RemoteAddr().String())
			must.Eventually(t, "the tool finds "+want.String(), func() bool {
				return slices.ContainsFunc(sockets(os.Getpid()), func(s socket) bool { return s.local == want })
			})
		})
	}
}

// TestSharedAddress checks that the connection of another process can't pass for that of the application.
func TestSharedAddress(t *testing.T) {
	// The application has the inodes 1 and 2. The local port 0001 is also in use by inode 3, and 0002 was in use earlier.
	const table = `sl local_address rem_address st queues timer retransmits uid timeout inode
		0: 0100007F:0001 0100007F:1B9E 01 0 0 0 0 0 1
		1: 0100007F:0002 0100007F:1B9E 01 0 0 0 0 0 2
		2: 0100007F:0001 0200007F:1B9E 01 0 0 0 0 0 3
		3: 0100007F:0002 0200007F:1B9E 06 0 0 0 0 0 0`

	var shared []bool
	for _, s := range parseSockets(table, map[string]bool{"1": true, "2": true}) {
		shared = append(shared, s.sharesAddress)
	}
	must.Equal(t, shared, []bool{true, false})
}
