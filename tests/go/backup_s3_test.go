package contract

// The backup on a mock of S3 that behaves as Amazon's documentation allows.

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// mockBucket is a bucket with Object Lock and without DeleteObjects, behind a private CA.
type mockBucket struct {
	sync.Mutex
	objects map[string][]byte
	parts   map[int][]byte
	// isUnordered reverses each page of a listing.
	isUnordered atomic.Bool
	// before sees each request first, and may answer it.
	before atomic.Pointer[func(http.ResponseWriter, *http.Request) bool]
}

func (b *mockBucket) intercept(before func(http.ResponseWriter, *http.Request) bool) {
	b.before.Store(&before)
}

func refuseRequest(w http.ResponseWriter, r *http.Request, status int, code string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><CanonicalRequest>%v</CanonicalRequest></Error>", code, r.Header)
	return true
}

func (b *mockBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if before := b.before.Load(); err != nil || before != nil && (*before)(w, r) {
		return
	}
	b.Lock()
	defer b.Unlock()
	name, query := strings.TrimPrefix(r.URL.Path, "/b/"), r.URL.Query()
	w.Header().Set("ETag", `"1"`)
	switch object, exists := b.objects[name]; {
	case query.Has("list-type"):
		b.list(w, max(query.Get("start-after"), query.Get("continuation-token")))
	case r.Method == "GET" && !exists:
		refuseRequest(w, r, 404, "NoSuchKey")
	case r.Method == "GET":
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(object))
	case r.Method == "PUT" && r.Header.Get("x-amz-checksum-sha256") == "":
		refuseRequest(w, r, 400, "InvalidRequest")
	case r.Method == "PUT" && query.Has("partNumber"):
		number, _ := strconv.Atoi(query.Get("partNumber"))
		b.parts[number] = body
	case r.Method == "PUT":
		b.objects[name] = body
	case query.Has("delete"):
		refuseRequest(w, r, 501, "NotImplemented")
	case query.Has("uploads"):
		b.parts = map[int][]byte{}
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case r.Method == "POST":
		for _, number := range slices.Sorted(maps.Keys(b.parts)) {
			b.objects[name] = append(b.objects[name], b.parts[number]...)
		}
		fmt.Fprint(w, `<CompleteMultipartUploadResult><ETag>"1"</ETag></CompleteMultipartUploadResult>`)
	default:
		delete(b.objects, name)
	}
}

// list has short pages.
func (b *mockBucket) list(w io.Writer, after string) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b.objects)), func(name string) bool { return name <= after })
	fmt.Fprint(w, "<ListBucketResult>")
	page := slices.Clone(names[:min(len(names), 7)])
	if b.isUnordered.Load() {
		slices.Reverse(page)
	}
	for _, name := range page {
		fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
			name, len(b.objects[name]))
	}
	if len(names) > 7 {
		fmt.Fprintf(w, "<NextContinuationToken>%s</NextContinuationToken>", names[6])
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

// mockS3 puts the archive into such a bucket. The credentials are in a file.
func (a *archive) mockS3() *mockBucket {
	bucket, folder := &mockBucket{objects: map[string][]byte{"prod//notes.txt": nil}}, a.t.TempDir()
	server, signer := httptest.NewUnstartedServer(bucket), newAuthority(a.t)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{signer.pair("s3")}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	a.t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	ca, keys := signer.write(filepath.Join(folder, "ca.pem"), "CERTIFICATE", signer.cert.Raw), filepath.Join(folder, "credentials")
	must(a.t, os.WriteFile(keys, []byte("[default]\naws_access_key_id=a\naws_secret_access_key=b\naws_session_token=top-secret\n"), 0o600))
	a.env = append(a.env, "RINGBOLT_ARCHIVE=s3://b/prod", "AWS_ENDPOINT_URL="+server.URL, "AWS_SHARED_CREDENTIALS_FILE="+keys)
	a.refuses("AWS_CA_BUNDLE", "status")
	a.env = append(a.env, "AWS_CA_BUNDLE="+ca)
	return bucket
}

func TestBackupOnAStrictBucket(t *testing.T) {
	s, a := start(t), newArchive(t)
	bucket, c := a.mockS3(), s.client()
	for i := range 10 {
		_, err := c.Put(t.Context(), fmt.Sprint("big", i), string(noise(1_000_000)))
		must(t, err)
	}
	a.run([]*server{s}, "--keep=1s", "--base-every=4s")
	eventually(t, func() error {
		if putAndAwait(a, c, "k"); !strings.Contains(a.log.text(), "deleted what has expired") {
			return fmt.Errorf("nothing expires")
		}
		return nil
	})
	a.kill()

	// One request gets no answer, and then the server is busy for a while.
	var reads atomic.Int64
	bucket.intercept(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasSuffix(r.URL.Path, ".base") {
			return false
		} else if reads.Add(1) == 1 {
			<-r.Context().Done()
			return true
		}
		return reads.Load() < 6 && refuseRequest(w, r, 503, "SlowDown")
	})
	want, _, err := stateOf(t.Context(), c, 0)
	must(t, err)
	holdsState(t, restoredByUtl(t, a.restore()), 0, want)

	bucket.intercept(func(w http.ResponseWriter, r *http.Request) bool {
		return strings.HasSuffix(r.URL.Path, ".base") && refuseRequest(w, r, 403, "ExpiredToken")
	})
	said, err := a.command("verify").CombinedOutput()
	if err == nil || !bytes.Contains(said, []byte("403 ExpiredToken")) || bytes.Contains(said, []byte("top-secret")) ||
		bytes.Contains(said, []byte("Damage")) {
		t.Errorf("verify has ended with %v: %s", err, said)
	}
}

func TestBackupRefusesAnUnorderedBucket(t *testing.T) {
	s, a := start(t), newArchive(t)
	bucket := a.mockS3()
	a.run([]*server{s})
	putAndAwait(a, s.client(), "k")
	bucket.isUnordered.Store(true)
	a.refuses("in order", "status")
}

func TestBackupFindsAnUploadWhoseAnswerWasLost(t *testing.T) {
	s, a := start(t), newArchive(t)
	bucket, c := a.mockS3(), s.client()
	for i := range 10 {
		_, err := c.Put(t.Context(), fmt.Sprint("big", i), string(noise(1_000_000)))
		must(t, err)
	}
	var completions atomic.Int64
	bucket.intercept(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != "POST" || !r.URL.Query().Has("uploadId") || completions.Add(1) == 2 {
			return false
		}
		// The second call in here is this one, which completes the upload.
		if completions.Load() == 1 {
			bucket.ServeHTTP(httptest.NewRecorder(), r)
		}
		return refuseRequest(w, r, 404, "NoSuchUpload")
	})
	a.run([]*server{s})
	a.awaitLog("verified a base")
	if strings.Contains(a.log.text(), "NoSuchUpload") {
		t.Errorf("the upload has failed: %s", a.log.text())
	}
}

func TestBackupUploadsSideBySide(t *testing.T) {
	s, a := start(t), newArchive(t)
	bucket, c := a.mockS3(), s.client()
	a.run([]*server{s})
	// No upload ends until three are under way.
	var uploads atomic.Int64
	three := make(chan struct{})
	bucket.intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.HasSuffix(r.URL.Path, ".segment") && r.Method == "PUT" {
			if uploads.Add(1) == 3 {
				close(three)
			}
			select {
			case <-three:
			case <-r.Context().Done():
				t.Error("an upload has waited for the others in vain")
			}
		}
		return false
	})
	for uploads.Load() < 3 {
		s.call("Put", `key:"k"`)
		time.Sleep(100 * time.Millisecond)
	}
	putAndAwait(a, c, "last")
}
