package s3

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

const accessKey, secretKey = "THEACCESSKEY", "the-secret-key"

func open(address string) (objects.Store, error) {
	u, err := url.Parse(address)
	if err != nil {
		panic(err)
	}
	return Open(u)
}

// serve starts an S3 server and returns a function that opens a store in it. The callback may answer a request
// instead of the server.
func serve(t *testing.T, intercept func(http.ResponseWriter, *http.Request) bool) func(path string) objects.Store {
	t.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
	backend := s3mem.New()
	must.OK(t, backend.CreateBucket("bucket"))
	s3 := gofakes3.New(backend).Server()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if intercept == nil || !intercept(w, r) {
			s3.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return func(path string) objects.Store {
		s, err := open("s3://" + path + "?region=here&endpoint=" + server.URL)
		must.OK(t, err)
		return s
	}
}

func get(t *testing.T, s objects.Store, key string, off, n int64) (string, error) {
	body, err := s.Get(t.Context(), key, off, n)
	if err != nil {
		return "", err
	}
	defer body.Close()
	b, err := io.ReadAll(body)
	return string(b), err
}

// TestStores checks that S3 and a directory behave as objects.Store says.
func TestStores(t *testing.T) {
	at, ctx := serve(t, nil), t.Context()
	for _, s := range []objects.Store{at("bucket/pre/fix/"), at("bucket/pre/f"), objects.Dir{FS: disk.OS(t.TempDir())}} {
		for _, key := range []string{"a/1", "a/2", "ab/1"} {
			must.OK(t, s.Put(ctx, key, strings.NewReader("0123456789"), 10))
		}
		if s.Put(ctx, "a/1", strings.NewReader("xxxxx"), 10) == nil {
			t.Errorf("%s: an incomplete object was accepted", s)
		}
		for want, r := range map[string][2]int64{"0": {0, 1}, "234": {2, 3}, "89": {8, 5}, "": {20, 1}} {
			if got, err := get(t, s, "a/1", r[0], r[1]); got != want || err != nil {
				t.Errorf("%s: got %q, %v, want %q", s, got, err, want)
			}
		}
		must.OK(t, errors.Join(s.Delete(ctx, "a/2"), s.Delete(ctx, "a/2")))
		if _, err := get(t, s, "a/2", 0, 1); !errors.Is(err, objects.ErrNotFound) {
			t.Errorf("%s: a deleted object: %v", s, err)
		}
		for dir, want := range map[string]map[string]int64{"a": {"a/1": 10}, ".": {"a/1": 10, "ab/1": 10}, "b": {}} {
			if got, err := objects.Sizes(ctx, s, dir); !maps.Equal(got, want) || err != nil {
				t.Errorf("%s: %s has %v, %v", s, dir, got, err)
			}
		}
	}
	if got, err := objects.Sizes(ctx, at("bucket"), "pre"); len(got) != 4 || got["pre/f/a/1"] != 10 || err != nil {
		t.Errorf("without a prefix: %v, %v", got, err)
	}
	// A store that is absent must not look empty.
	for _, s := range []objects.Store{at("other"), objects.Dir{FS: disk.OS(filepath.Join(t.TempDir(), "unmounted"))}} {
		_, getErr := get(t, s, "a/1", 0, 1)
		_, listErr := objects.Sizes(ctx, s, "a")
		for _, err := range []error{getErr, listErr, s.Put(ctx, "a/1", strings.NewReader("x"), 1), s.Delete(ctx, "a/1")} {
			if err == nil || errors.Is(err, objects.ErrNotFound) {
				t.Errorf("%s: got %v", s, err)
			}
		}
	}
}

// TestAnswersAreClassified also checks that the library repeats no request, because package cold does.
func TestAnswersAreClassified(t *testing.T) {
	for code, status := range map[string]int{"SlowDown": 503, "RequestTimeout": 400, "AccessDenied": 403} {
		var gets atomic.Int32
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) bool {
			gets.Add(1)
			http.Error(w, "<Error><Code>"+code+"</Code></Error>", status)
			return true
		})("bucket")
		_, err := get(t, s, "a/1", 0, 1)
		if err == nil || objects.IsRefusal(err) != (code == "AccessDenied") || gets.Load() != 1 {
			t.Errorf("%s: got %v after %d requests", code, err, gets.Load())
		}
	}
}

func TestErrorsHaveNoCredentials(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) bool {
		http.Error(w, fmt.Sprintf("<Error><Code>AccessDenied</Code><Message>%s</Message></Error>",
			r.Header.Get("Authorization")), http.StatusForbidden)
		return true
	})("bucket")
	_, getErr := get(t, s, "a/1", 0, 1)
	_, listErr := objects.Sizes(t.Context(), s, "a")
	for _, err := range []error{
		getErr, listErr, s.Put(t.Context(), "a/1", strings.NewReader("x"), 1), s.Delete(t.Context(), "a/1"),
	} {
		if text := fmt.Sprint(err); !strings.Contains(text, "AccessDenied") || strings.Contains(text, accessKey) {
			t.Errorf("got %s", text)
		}
	}
	for _, address := range []string{
		"s3://key:%s@bucket", "s3://bucket?secret=%s", "s3://bucket?endpoint=https://key:%s@host", "s3://bucket?endpoint=%s",
		"s3://bucket#%s",
		"s3://bucket?endpoint=https://host/%s", "s3://bucket?a=b;secret=%s", "s3://bucket?secret=%%zz%s", "s3://KEY_%s",
	} {
		if _, err := open(fmt.Sprintf(address, secretKey)); err == nil || strings.Contains(err.Error(), secretKey) {
			t.Errorf("%s: got %v", address, err)
		}
	}
}

// TestMultipart checks that a part is retried, and that an upload that is cancelled leaves no parts.
func TestMultipart(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var puts atomic.Int32
	s := serve(t, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPut {
			return false
		}
		if r.Header.Get("Content-MD5") == "" {
			t.Error("a part has no checksum, which Object Lock demands")
		}
		n := puts.Add(1)
		if n == 5 {
			cancel()
		}
		throttle := n == 2 || n == 5
		if throttle {
			_, _ = io.Copy(io.Discard, r.Body)
			http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
		}
		return throttle
	})("bucket").(*store)
	s.maxSinglePut = 1
	data := strings.Repeat("0123456", partBytes/7+100)
	size := int64(len(data))
	f := manifest.FileMeta{Bytes: size, Hash: sha256.Sum256([]byte(data))}
	client := cold.Uncached(s)
	defer client.Close()
	_, err := client.Upload(ctx, "a/1", f, strings.NewReader(data))
	must.OK(t, err)
	if _, err := client.Upload(ctx, "a/1", f, strings.NewReader(data)); err == nil {
		t.Error("an incomplete object was accepted")
	}
	if got, err := get(t, s, "a/1", 0, size+1); got != data || puts.Load() != 5 {
		t.Errorf("got %d of %d bytes after %d parts: %v", len(got), size, puts.Load(), err)
	}
	left, err := s.client.Load().ListMultipartUploads(t.Context(), "bucket", "", "", "", "", 10)
	if err != nil || len(left.Uploads) > 0 {
		t.Errorf("%d uploads are left: %v", len(left.Uploads), err)
	}
}

// The server compares each checksum with the body.
func TestBucketWithObjectLock(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) bool {
		refuse := r.Method == http.MethodPut && r.Header.Get("Content-MD5") == ""
		if refuse {
			http.Error(w, "<Error><Code>InvalidRequest</Code></Error>", http.StatusBadRequest)
		}
		return refuse
	})("bucket")
	client := cold.Uncached(s)
	defer client.Close()

	must.OK(t, client.Put(t.Context(), "key", strings.NewReader("abc"), 3))
	must.Equal(t, must.Get(get(t, s, "key", 0, 9)), "abc")
}

func TestErrorsKeepTheirExplanation(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) bool {
		const text = "<Error><Code>AccessDenied</Code><Message>no policy\nallows s3:ListBucket</Message></Error>"
		http.Error(w, text, http.StatusForbidden)
		return true
	})("bucket")

	_, err := objects.Sizes(t.Context(), s, ".")
	if !strings.Contains(fmt.Sprint(err), `"no policy\nallows s3:ListBucket"`) {
		t.Errorf("got %v", err)
	}
}

func TestListingPassesEmptyPages(t *testing.T) {
	const truncated = "<IsTruncated>true</IsTruncated>"
	pages := map[string]string{
		"":  truncated + "<NextContinuationToken>1</NextContinuationToken>",
		"1": truncated + "<NextContinuationToken>2</NextContinuationToken><Contents><Key>a</Key><Size>1</Size></Contents>",
		"2": truncated + "<NextContinuationToken>3</NextContinuationToken>",
		"3": "<NextContinuationToken>1</NextContinuationToken><Contents><Key>b</Key><Size>2</Size></Contents>",
	}
	s := serve(t, func(w http.ResponseWriter, r *http.Request) bool {
		fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", pages[r.FormValue("continuation-token")])
		return true
	})("bucket")

	if got, err := objects.Sizes(t.Context(), s, "."); !maps.Equal(got, map[string]int64{"a": 1, "b": 2}) {
		t.Errorf("got %v, %v", got, err)
	}

	pages["2"] = truncated // without a token, the listing can't be complete
	if got, err := objects.Sizes(t.Context(), s, "."); err == nil {
		t.Errorf("got %v", got)
	}
}

func TestRegions(t *testing.T) {
	for _, test := range []struct {
		bucketIn, variable string
		works              bool
	}{
		{"eu-west-1", "", true},
		{"eu-west-1", "us-west-2", true}, // the pod runs in another region than its bucket
		{"af-south-1", "af-south-1", true},
		{"af-south-1", "us-west-2", false},
		{"af-south-1", "", false},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Query().Has("location") && test.bucketIn == "eu-west-1":
				fmt.Fprint(w, "<LocationConstraint>eu-west-1</LocationConstraint>")
			case strings.Contains(r.Header.Get("Authorization"), test.bucketIn):
				fmt.Fprint(w, "<ListBucketResult></ListBucketResult>")
			default:
				http.Error(w, "<Error><Code>"+otherRegion+"</Code></Error>", http.StatusBadRequest)
			}
		}))
		t.Cleanup(server.Close)
		t.Setenv("AWS_ACCESS_KEY_ID", accessKey)
		t.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
		t.Setenv("AWS_REGION", test.variable)
		t.Setenv("AWS_DEFAULT_REGION", "")
		client := cold.Uncached(must.Get(open("s3://bucket?endpoint=" + server.URL)))
		t.Cleanup(client.Close)

		_, err := client.List(t.Context(), ".")
		namesRemedy := objects.IsRefusal(err) && strings.Contains(err.Error(), "?region=")
		if (test.works && err != nil) || (!test.works && !namesRemedy) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestIgnoredRange(t *testing.T) {
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) bool {
		r.Header.Del("Range")
		return false
	})("bucket")
	must.OK(t, s.Put(t.Context(), "key", strings.NewReader("abc"), 3))
	if got, err := get(t, s, "key", 1, 1); err == nil || !strings.Contains(err.Error(), "Range") {
		t.Errorf("got %q, %v", got, err)
	}
}

// TestUnnamedRange reads from a service that sends the right bytes, but no Content-Range.
func TestUnnamedRange(t *testing.T) {
	for _, want := range []string{"b", ""} { // within the object, and after its end
		s := serve(t, func(w http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("Range") == "" {
				return false
			}
			w.Header().Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
			w.WriteHeader(http.StatusPartialContent)
			_, _ = w.Write([]byte(want))
			return true
		})("bucket")
		if got, err := get(t, s, "key", 1, 1); err != nil || got != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}

// countedSource counts the bytes that are read from it.
type countedSource struct {
	io.ReaderAt
	read atomic.Int64
}

func (s *countedSource) ReadAt(b []byte, off int64) (int, error) {
	n, err := s.ReaderAt.ReadAt(b, off)
	s.read.Add(int64(n))
	return n, err
}

// TestRemoteSourceIsReadOnce uploads a file that fits into memory, and one that doesn't. The first attempt of each
// fails.
func TestRemoteSourceIsReadOnce(t *testing.T) {
	var throttle atomic.Bool
	client := cold.Uncached(serve(t, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPut || !throttle.Swap(false) {
			return false
		}
		_, _ = io.Copy(io.Discard, r.Body)
		http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
		return true
	})("bucket"))
	defer client.Close()

	for _, size := range []int{100_000, 3*partBytes + 1} {
		data := strings.Repeat("x", size)
		f := manifest.FileMeta{Bytes: int64(size), Hash: sha256.Sum256([]byte(data))}
		source := &countedSource{ReaderAt: strings.NewReader(data)}
		throttle.Store(true)
		o := must.Get(client.Upload(t.Context(), "a/1", f, cold.Remote{ReaderAt: source}))
		must.Equal(t, source.read.Load(), int64(size+len(o.Footer)))
	}

	damaged := cold.Remote{ReaderAt: strings.NewReader("x")}
	_, err := client.Upload(t.Context(), "a/2", manifest.FileMeta{Bytes: 1}, damaged)
	must.Fail(t, err, cold.ErrBadSource)
}
