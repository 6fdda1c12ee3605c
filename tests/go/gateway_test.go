package contract

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// post sends a body as curl -d does and gives status, type and text of the answer.
func (s *server) post(path, body string) (int, string, string) {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.context(), http.MethodPost, "http://"+s.address+path, strings.NewReader(body))
	must(s.t, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	answer, err := http.DefaultClient.Do(req)
	must(s.t, err)
	text, err := io.ReadAll(answer.Body)
	must(s.t, err)
	must(s.t, answer.Body.Close())
	return answer.StatusCode, answer.Header.Get("Content-Type"), string(text)
}

// plain takes out of an answer in JSON what two right servers may differ in, line by line.
func plain(t *testing.T, text string, hidden ...string) string {
	t.Helper()
	var out []string
	reader := json.NewDecoder(strings.NewReader(text))
	for {
		var value any
		err := reader.Decode(&value)
		if errors.Is(err, io.EOF) {
			return strings.Join(out, "\n")
		}
		if err != nil {
			t.Fatalf("%v in %q", err, text)
		}
		hide(value, hidden)
		line, err := json.Marshal(value)
		must(t, err)
		out = append(out, string(line))
	}
}

func hide(value any, names []string) {
	switch value := value.(type) {
	case map[string]any:
		for _, name := range names {
			if _, there := value[name]; there {
				value[name] = "*"
			}
		}
		for _, inner := range value {
			hide(inner, names)
		}
	case []any:
		for _, inner := range value {
			hide(inner, names)
		}
	}
}

// TestGatewayTwins gives the judged server and a real etcd the same calls in JSON.
func TestGatewayTwins(t *testing.T) {
	reference, err := filepath.Abs(envOr("ETCD_BIN", "bin/etcd"))
	must(t, err)
	if _, err := os.Stat(reference); err != nil {
		notChecked(t, "there is no etcd to compare with: ", err)
	}
	judged, twin := start(t), startBinary(t, reference)
	own := []string{"cluster_id", "member_id", "raft_term", "leader", "raftIndex", "raftTerm", "raftAppliedIndex",
		"dbSize", "dbSizeInUse", "peerURLs", "clientURLs", "hash"}
	large := base64.StdEncoding.EncodeToString(make([]byte, 1<<20))
	for _, row := range []struct {
		path, body string
		hidden     string // further fields that may differ
	}{
		{path: "/v3/kv/put", body: `{"key":"YQ==","value":"MQ=="}`},
		{path: "/v3/kv/put", body: `{"key":"YQ==","value":"-_8","prev_kv":true}`},
		{path: "/v3/kv/put", body: `{"key":"Yg==","value":"` + large + `"}`},
		{path: "/v3/kv/put", body: `{"key":"Yw==","lease":"99"}`},
		{path: "/v3/kv/put", body: `{"key":"Yw==","ignoreValue":true,"value":"MQ=="}`},
		{path: "/v3/kv/range", body: `{"key":"YQ==","range_end":"AA=="}`},
		{path: "/v3/kv/range", body: `{"key":"YQ==","rangeEnd":"eg==","sort_order":2,"sort_target":"MOD","keysOnly":true,"limit":"1"}`},
		{path: "/v3/kv/range", body: `{"key":"YQ==","unknown":{"a":[1]},"revision":2e0}`},
		{path: "/v3/kv/range", body: `{"key":"YQ==","count_only":true} and more`},
		{path: "/v3/kv/range", body: `{"key":null}`},
		{path: "/v3/kv/range", body: ``},
		{path: "/v3/kv/range", body: `{"key":"YQ==","revision":99}`},
		{path: "/v3beta/kv/range", body: `{"key":"Yg==","keys_only":true}`},
		{path: "/v3/kv/range", body: `nonsense`, hidden: "message"},
		{path: "/v3/kv/range", body: `[]`, hidden: "message"},
		{path: "/v3/kv/range", body: `{"key":1}`, hidden: "message"},
		{path: "/v3/kv/range", body: `{"limit":1.5}`, hidden: "message"},
		{path: "/v3/kv/range", body: `{"limit":"9223372036854775808"}`, hidden: "message"},
		{path: "/v3/kv/range", body: `{"key":"*"}`, hidden: "message"},
		{path: "/v3/kv/nothing", body: `{}`},
		{path: "/v3/kv/range/", body: `{}`},
		{path: "/v3/kv/txn", body: `{"compare":[{"key":"YQ==","result":"GREATER","target":"VERSION","version":"1"}],` +
			`"success":[{"request_range":{"key":"YQ=="}},{"requestPut":{"key":"ZA=="}},{"request_delete_range":{"key":"Yg=="}}]}`},
		{path: "/v3/kv/txn", body: `{"success":[{}]}`},
		{path: "/v3/kv/txn", body: `{}`},
		{path: "/v3/kv/deleterange", body: `{"key":"ZA==","prev_kv":true}`},
		{path: "/v3/kv/compaction", body: `{"revision":"3"}`},
		{path: "/v3/kv/compaction", body: `{"revision":"3"}`},
		{path: "/v3/lease/grant", body: `{"ID":7,"TTL":"500"}`},
		{path: "/v3/lease/grant", body: `{"ID":7,"TTL":"500"}`},
		{path: "/v3/kv/put", body: `{"key":"bA==","lease":"7"}`},
		{path: "/v3/lease/timetolive", body: `{"ID":"7","keys":true}`, hidden: "TTL"},
		{path: "/v3/kv/lease/timetolive", body: `{"ID":"8"}`},
		{path: "/v3/lease/leases", body: `{}`},
		{path: "/v3/kv/lease/leases", body: `{}`},
		{path: "/v3/lease/keepalive", body: `{"ID":"7"}{"ID":8}`},
		{path: "/v3/lease/keepalive", body: ``},
		{path: "/v3/kv/lease/revoke", body: `{"ID":"7"}`},
		{path: "/v3/lease/revoke", body: `{"ID":"7"}`},
		{path: "/v3/cluster/member/list", body: `{}`, hidden: "ID"},
		{path: "/v3/maintenance/alarm", body: `{"action":"GET"}`},
		{path: "/v3/maintenance/alarm", body: `{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"5"}`},
		{path: "/v3/kv/put", body: `{"key":"YQ=="}`},
		{path: "/v3/maintenance/alarm", body: `{"action":2,"alarm":1,"memberID":5}`},
		// etcd raises its storage version a moment after its start.
		{path: "/v3/maintenance/status", body: `{}`, hidden: "storageVersion"},
		{path: "/v3/maintenance/defragment", body: `{}`},
		{path: "/v3/maintenance/hash", body: `{}`},
		{path: "/v3/maintenance/hashkv", body: `{}`},
		{path: "/v3/election/leader", body: `{"name":"ZQ=="}`},
		{path: "/v3/election/proclaim", body: `{}`},
		{path: "/v3/election/campaign", body: `{"name":"ZQ==","value":"MQ=="}`, hidden: "key lease"},
		{path: "/v3/lock/lock", body: `{"name":"bG8="}`, hidden: "key"},
		{path: "/v3/lock/unlock", body: `{"key":"bG8="}`},
	} {
		hidden := append(strings.Fields(row.hidden), own...)
		status, kind, text := judged.post(row.path, row.body)
		wantStatus, wantKind, wantText := twin.post(row.path, row.body)
		got, want := plain(t, text, hidden...), plain(t, wantText, hidden...)
		if status != wantStatus || got != want || (kind != wantKind && wantText != "") {
			t.Errorf("%s %.100s\n got %d %s %.500s\nwant %d %s %.500s", row.path, row.body, status, kind, got, wantStatus, wantKind, want)
		}
	}
}

// TestGatewayWatch: a line per answer, as it comes, until the client goes.
func TestGatewayWatch(t *testing.T) {
	s := start(t)
	answer, err := http.Post("http://"+s.address+"/v3/watch", "application/json", strings.NewReader(`{"create_request":{"key":"YQ==","range_end":"eg=="}}`))
	must(t, err)
	defer answer.Body.Close()
	lines := make(chan string)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(answer.Body); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	next := func() string {
		select {
		case line := <-lines:
			return plain(t, line, "header")
		case <-time.After(10 * time.Second):
			t.Fatal("nothing comes")
			return ""
		}
	}
	if got := next(); got != `{"result":{"created":true,"header":"*"}}` {
		t.Error(got)
	}
	for _, row := range []struct{ path, body, want string }{
		{"/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`,
			`{"result":{"events":[{"kv":{"create_revision":"2","key":"YQ==","mod_revision":"2","value":"MQ==","version":"1"}}],"header":"*"}}`},
		{"/v3/kv/deleterange", `{"key":"YQ=="}`,
			`{"result":{"events":[{"kv":{"key":"YQ==","mod_revision":"3"},"type":"DELETE"}],"header":"*"}}`},
	} {
		if status, _, text := s.post(row.path, row.body); status != 200 {
			t.Fatal(text)
		}
		if got := next(); got != row.want {
			t.Errorf("got %s\nwant %s", got, row.want)
		}
	}
}

// TestGatewayOff: without the gateway there is nothing below /v3/.
func TestGatewayOff(t *testing.T) {
	s := start(t, "--enable-grpc-gateway=false")
	if status, _, text := s.post("/v3/kv/range", `{"key":"YQ=="}`); status != 404 || text != "404 page not found\n" {
		t.Errorf("%d %q", status, text)
	}
}
