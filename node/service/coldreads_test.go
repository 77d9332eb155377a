package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/service/servicetest"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"

	"github.com/hashicorp/go-hclog"
)

// slowStore adds a delay to each Get.
type slowStore struct {
	faulty.Store
	delay atomic.Int64
}

func (s *slowStore) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	wait.Sleep(ctx, time.Duration(s.delay.Load()))
	return s.Store.Get(ctx, key, off, n)
}

// coldMessages is how many messages the topics cold/0 and cold/1 have together.
const coldMessages = 20

// withColdTopics runs a test in virtual time, with a node whose first messages are only in the object store.
func withColdTopics(t *testing.T, test func(*rig, *slowStore)) {
	synctest.Test(t, func(t *testing.T) {
		store := &slowStore{Store: faulty.Store{Store: objects.Dir{FS: disk.NewMem(2), URL: "file:///bucket"}}}
		r := newRigOn(t, servicetest.Cold(t, store))
		noise := make([]byte, 70<<10) // it doesn't compress
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
		for i := range coldMessages {
			r.Publish(string(noise[i<<10:][:20<<10]), fmt.Sprint("cold/", i%2))
		}
		for range 20 { // these push the others out of the tip
			r.Publish(string(noise), "other")
		}
		time.Sleep(time.Minute)
		if r.Status().History.ColdBytes == 0 {
			t.Fatal("no file is cold")
		}
		test(r, store)
	})
}

// TestDeepVerifyReadsColdFiles checks that no cold file counts as intact unless its object was read.
func TestDeepVerifyReadsColdFiles(t *testing.T) {
	withColdTopics(t, func(r *rig, store *slowStore) {
		for fault, want := range map[faulty.Fault]string{
			faulty.None: "COLD true", faulty.Damaged: "BAD false", faulty.Empty: "BAD false", faulty.Unreachable: "error",
		} {
			store.Set(fault)
			page, err := VerifyFiles.Do(context.Background(), r.root, &api.VerifyFilesRequest{Deep: true})
			got := "error"
			if err == nil {
				got = fmt.Sprint(page.Files[0].State, page.Files[0].Verified)
			}
			if got != want {
				t.Errorf("with a store that is %q: got %s and %v, want %s", fault, got, err, want)
			}
		}
	})
}

// TestStoreNeverSilencesARead lets each kind of read meet a slow store, and one that hangs.
func TestStoreNeverSilencesARead(t *testing.T) {
	latest := &api.SubscribeRequest_FromLatest{FromLatest: true}
	for name, c := range map[string]struct {
		q    *api.SubscribeRequest
		want int
	}{
		"forward":     {&api.SubscribeRequest{UntilTip: true}, coldMessages},
		"backward":    {&api.SubscribeRequest{Backward: true}, coldMessages},
		"search":      {&api.SubscribeRequest{UntilTip: true, Where: "seq > 10"}, coldMessages - 10},
		"latest":      {&api.SubscribeRequest{UntilTip: true, Start: latest}, 2},
		"past values": {&api.SubscribeRequest{Until: api.AtSeq(5), Start: latest}, 2},
	} {
		for _, fault := range []faulty.Fault{faulty.None, faulty.Hanging} {
			withColdTopics(t, func(r *rig, store *slowStore) {
				store.delay.Store(int64(1800 * time.Millisecond))
				store.Set(fault)
				q := c.q.ShallowCopy()
				q.Filters = []string{"cold/*"}

				heard, silence, got := time.Now(), time.Duration(0), 0
				err := Read.Do(r.t.Context(), r.root, q, func(response *api.ReadResponse) error {
					heard, silence = time.Now(), max(silence, time.Since(heard))
					got += len(response.Messages)
					return nil
				})
				if silence = max(silence, time.Since(heard)); silence > 2*api.KeepAlive {
					t.Errorf("%s, %q: the client heard nothing for %v", name, fault, silence)
				}

				namesStore := kindOf(err) == Unavailable && strings.Contains(err.Error(), "file:///bucket")
				if (fault == faulty.None && (err != nil || got != c.want)) || (fault != faulty.None && !namesStore) {
					t.Errorf("%s, %q: got %d of %d messages, and %v", name, fault, got, c.want, err)
				}
			})
		}
	}
}

// TestGroupCatchesUpFromASlowStore has slots that share one scan.
func TestGroupCatchesUpFromASlowStore(t *testing.T) {
	withColdTopics(t, func(r *rig, store *slowStore) {
		store.delay.Store(int64(1800 * time.Millisecond))
		config := &api.GroupConfig{Name: "g", Filters: []string{"cold/*"}, Slots: 4}
		stream := open(r, JoinGroup, r.root, &api.JoinGroupRequest{Group: config, Deliver: true})
		for got, heard := 0, time.Now(); got < coldMessages; heard = time.Now() {
			got += len(must.Get(stream.Recv()).GetDelivered().GetRead().GetMessages())
			if silence := time.Since(heard); silence > 2*api.KeepAlive {
				t.Fatalf("the member heard nothing for %v", silence)
			}
		}
	})
}

// TestSilentReadsAreToldToComeBack covers the reads that can't send keep-alives while they wait for the store.
func TestSilentReadsAreToldToComeBack(t *testing.T) {
	for name, read := range map[string]func(*rig) error{
		"load": func(r *rig) error {
			_, err := Load.Do(r.t.Context(), r.root, &api.LoadRequest{Topic: "cold/0"})
			return err
		},
		"last": func(r *rig) error {
			last := &api.SubscribeRequest_FromLast{FromLast: 1}
			_, err := r.drain(&api.SubscribeRequest{Filters: []string{"cold/0"}, Start: last, UntilTip: true})
			return err
		},
	} {
		withColdTopics(t, func(r *rig, store *slowStore) {
			store.Set(faulty.Hanging)
			began := time.Now()
			err := read(r)
			toldToComeBack := kindOf(err) == Exhausted && strings.Contains(err.Error(), "file:///bucket")
			if !toldToComeBack || time.Since(began) > quota.LongWait {
				t.Errorf("%s: got %v after %v", name, err, time.Since(began))
			}

			store.Set(faulty.None)
			time.Sleep(time.Minute)
			if err := read(r); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

// TestSilentReadHasOneDeadline has a search that waits for the store several times, each for less than the limit.
func TestSilentReadHasOneDeadline(t *testing.T) {
	withColdTopics(t, func(r *rig, store *slowStore) {
		// The node first learns that the store is slow, and so doesn't repeat the longer requests below.
		store.delay.Store(int64(1900 * time.Millisecond))
		_, _ = Load.Do(r.t.Context(), r.root, &api.LoadRequest{Topic: "other"})
		store.delay.Store(int64(quota.LongWait * 3 / 5))

		last := &api.SubscribeRequest_FromLast{FromLast: coldMessages}
		q := &api.SubscribeRequest{Filters: []string{"cold/*"}, Start: last, UntilTip: true}

		began := time.Now()
		if _, err := r.drain(q); kindOf(err) != Exhausted || time.Since(began) > quota.LongWait {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}

// TestReadsReserveNoMemoryWhileTheyWaitForTheStore has a tenant whose responses are large, so that each of its calls
// must reserve much. If reads kept that while the store hangs, a few of them would stop the tenant's other responses.
func TestReadsReserveNoMemoryWhileTheyWaitForTheStore(t *testing.T) {
	const responseBytes = 4 << 20
	latest := &api.SubscribeRequest_FromLatest{FromLatest: true}
	read := func(q *api.SubscribeRequest) func(context.Context, *Caller) error {
		q.Filters = []string{"cold/0"}
		return func(ctx context.Context, s *Caller) error {
			return Read.Do(ctx, s, q, func(*api.ReadResponse) error { return nil })
		}
	}

	for name, call := range map[string]func(context.Context, *Caller) error{
		"load": func(ctx context.Context, s *Caller) error {
			return errorOf(Load.Do(ctx, s, &api.LoadRequest{Topic: "cold/0"}))
		},
		"get": func(ctx context.Context, s *Caller) error {
			return errorOf(Get.Do(ctx, s, &api.GetRequest{Topic: "cold/0"}))
		},
		"forward":  read(&api.SubscribeRequest{UntilTip: true}),
		"backward": read(&api.SubscribeRequest{Backward: true}),
		"search":   read(&api.SubscribeRequest{UntilTip: true, Where: "seq > 10"}),
		"last":     read(&api.SubscribeRequest{UntilTip: true, Start: &api.SubscribeRequest_FromLast{FromLast: 1}}),
		"latest":   read(&api.SubscribeRequest{UntilTip: true, Start: latest}),
	} {
		withColdTopics(t, func(r *rig, store *slowStore) {
			b := budget.New(budget.Limits{Bytes: 1 << 30, Connections: 10, Processors: 1}, hclog.NewNullLogger())
			raw, _ := net.Pipe()
			conn := b.Add(raw)
			defer conn.Close()

			store.Set(faulty.Hanging)
			charged := make(chan int64, 1)
			time.AfterFunc(api.KeepAlive/2, func() { charged <- b.Status().ChargedBytes })

			asRequest(r.t, conn, r.root, func(ctx context.Context, caller *Caller) {
				caller.call.Expect(responseBytes)
				caller.call.Unreserve()
				if err := call(ctx, caller); err == nil {
					t.Errorf("%s: the read hasn't needed the store", name)
				}
			})
			if bytes := <-charged; bytes >= responseBytes {
				t.Errorf("%s: the waiting read has %d bytes of the budget", name, bytes)
			}
		})
	}
}

// TestReadFileSaysWhetherTheStoreIsDown checks the detail on which a backup relies. It waits through an outage, but
// must not wait for an object that is lost. The rig has one node, so no other has a copy.
func TestReadFileSaysWhetherTheStoreIsDown(t *testing.T) {
	for fault, isOutage := range map[faulty.Fault]bool{faulty.Unreachable: true, faulty.Empty: false} {
		withColdTopics(t, func(r *rig, store *slowStore) {
			store.Set(fault)
			q := &api.FetchFileRequest{Hash: r.Catalog().Files()[0].Hash[:]}
			err := ReadFile.Do(r.t.Context(), r.root, q, func(*api.FetchFileResponse) error { return nil })

			e, ok := errors.AsType[*Error](err)
			if !ok || (e.Details[api.OutageKey] == "true") != isOutage || (e.Reason == api.ReasonFileLost) == isOutage {
				t.Errorf("%s: got %#v, want %s to be %v", fault, err, api.OutageKey, isOutage)
			}
		})
	}
}

// TestColdLoadDelaysNoOther lets a small load from a slow object store share a request with one from the tip.
func TestColdLoadDelaysNoOther(t *testing.T) {
	withColdTopics(t, func(r *rig, store *slowStore) {
		store.delay.Store(int64(100 * time.Millisecond))
		r.Publish("x", "hot")
		q := &api.LoadManyRequest{Loads: []*api.TopicLoad{{Topic: "cold/0", OnlyLast: true}, {Topic: "hot"}}}

		began := time.Now()
		response, err := r.root.delivery.LoadMany(context.Background(), reading{r.root}, q, r.root.explainLoad)
		if took := time.Since(began); err != nil || took >= time.Duration(store.delay.Load()) {
			t.Fatalf("got %v after %v, want no wait for the store", err, took)
		}
		if cold, hot := response.Results[0], response.Results[1]; !cold.NeedsOwnCall || len(hot.Records) == 0 {
			t.Errorf("got %v and %v, want the first load handed back, and the second one answered", cold, hot)
		}
		if _, err := Get.Do(context.Background(), r.root, &api.GetRequest{Topic: "cold/0"}); err != nil {
			t.Errorf("its own call: %v", err)
		}
	})
}
