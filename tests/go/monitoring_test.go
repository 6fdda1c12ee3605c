package contract

import (
	"encoding/json"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// scraped is one row of /metrics.
type scraped struct {
	name   string
	labels map[string]string
	value  float64
}

var (
	metricRow   = regexp.MustCompile(`(?m)^([a-z_]+)(?:\{(.*)\})? (\S+)$`)
	metricLabel = regexp.MustCompile(`(\w+)="((?:[^"\\]|\\.)*)"`)
)

// scrapeRows gives /metrics row by row.
func (s *server) scrapeRows() []scraped {
	s.t.Helper()
	var rows []scraped
	for _, match := range metricRow.FindAllStringSubmatch(s.scrape(), -1) {
		value, err := strconv.ParseFloat(match[3], 64)
		must(s.t, err)
		row := scraped{name: match[1], labels: map[string]string{}, value: value}
		for _, label := range metricLabel.FindAllStringSubmatch(match[2], -1) {
			row.labels[label[1]] = label[2]
		}
		rows = append(rows, row)
	}
	return rows
}

// pick gives the rows of a metric whose labels match "name=pattern" each; a
// name alone asks that the label is there.
func pick(rows []scraped, name string, labels ...string) []scraped {
	var found []scraped
	for _, row := range rows {
		fits := row.name == name
		for _, label := range labels {
			label, pattern, _ := strings.Cut(label, "=")
			value, there := row.labels[label]
			fits = fits && there && (pattern == "" || regexp.MustCompile("^(?:"+pattern+")$").MatchString(value))
		}
		if fits {
			found = append(found, row)
		}
	}
	return found
}

func sum(rows []scraped) float64 {
	total := 0.0
	for _, row := range rows {
		total += row.value
	}
	if len(rows) == 0 {
		return math.NaN()
	}
	return total
}

// quantile is that of a histogram's rows, by its upper bound.
func quantile(q float64, rows []scraped) float64 {
	counts := map[float64]float64{}
	for _, row := range rows {
		bound, err := strconv.ParseFloat(row.labels["le"], 64)
		if err != nil {
			return math.NaN()
		}
		counts[bound] += row.value
	}
	all := counts[math.Inf(1)]
	var bounds []float64
	for bound := range counts {
		bounds = append(bounds, bound)
	}
	slices.Sort(bounds)
	for _, bound := range bounds {
		if all > 0 && counts[bound] >= q*all {
			return bound
		}
	}
	return math.NaN()
}

// TestAlerts: what etcd's published alerts and dashboard compute comes out as it
// should for a member that is well. What they ask of peers needs peers.
func TestAlerts(t *testing.T) {
	s := start(t, "--metrics=extensive")
	w := s.watch()
	w.send(`create_request{key:"a" watch_id:1}`)
	w.next(1)
	for range 20 {
		s.call("Put", `key:"a" value:"1"`)
		s.call("Range", `key:"a"`)
	}
	rows := s.scrapeRows()
	one := func(name string, labels ...string) float64 { return sum(pick(rows, name, labels...)) }
	const failures = "grpc_code=Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
	open := func(service string) float64 {
		labels := []string{"grpc_service=" + service, "grpc_type=bidi_stream"}
		return one("grpc_server_started_total", labels...) - one("grpc_server_handled_total", labels...)
	}
	for _, row := range []struct {
		what     string
		value    float64
		low, top float64
	}{
		{"leader", one("etcd_server_has_leader"), 1, 1},
		{"changes of leader", one("etcd_server_leader_changes_seen_total"), 0, 3},
		{"share of failed calls", one("grpc_server_handled_total", failures, "grpc_method", "grpc_service") /
			one("grpc_server_handled_total", "grpc_method", "grpc_service"), 0, 0},
		{"slow calls", quantile(0.99, pick(rows, "grpc_server_handling_seconds_bucket", "grpc_type=unary", "grpc_service", "grpc_method=Put")), 0, 10},
		{"failed proposals", one("etcd_server_proposals_failed_total"), 0, 0},
		{"pending proposals", one("etcd_server_proposals_pending"), 0, 0},
		{"committed proposals", one("etcd_server_proposals_committed_total"), 20, 100},
		{"applied proposals", one("etcd_server_proposals_applied_total"), 20, 100},
		{"slow syncs", quantile(0.99, pick(rows, "etcd_disk_wal_fsync_duration_seconds_bucket")), 0, 10},
		{"syncs of pages", float64(len(pick(rows, "etcd_disk_backend_commit_duration_seconds_bucket", "le"))), 15, 15},
		{"share of the quota", one("etcd_mvcc_db_total_size_in_bytes") / one("etcd_server_quota_backend_bytes"), 1e-9, 0.95},
		{"size in use", one("etcd_mvcc_db_total_size_in_use_in_bytes"), 1, 100 << 20},
		{"unary calls", one("grpc_server_started_total", "grpc_type=unary"), 40, 100},
		{"watch streams", open("etcdserverpb.Watch"), 1, 1},
		{"lease streams", open("etcdserverpb.Lease"), 0, 0},
		{"bytes received", one("etcd_network_client_grpc_received_bytes_total"), 100, 1 << 20},
		{"bytes sent", one("etcd_network_client_grpc_sent_bytes_total"), 100, 1 << 20},
		{"memory", one("process_resident_memory_bytes"), 1 << 20, 4 << 30},
	} {
		if !(row.low <= row.value && row.value <= row.top) {
			t.Errorf("%s: %v is not within %v and %v", row.what, row.value, row.low, row.top)
		}
	}
}

// TestDashboard: every figure that our dashboard shows is there.
func TestDashboard(t *testing.T) {
	if judge != "ringbolt" {
		notChecked(t, "the dashboard is Ringbolt's")
	}
	text, err := os.ReadFile("../../docs/deploy/dashboard.json")
	must(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	must(t, json.Unmarshal(text, &dashboard))
	s := start(t)
	for _, call := range [][2]string{{"Put", `key:"a"`}, {"Range", `key:"a"`}, {"Txn", ``}, {"Alarm", `action:ACTIVATE alarm:NOSPACE memberID:1`}} {
		s.call(call[0], call[1])
	}
	rows := s.scrapeRows()
	selector := regexp.MustCompile(`\b((?:etcd|grpc|process|ringbolt)_\w+)\{([^}]*)\}`)
	seen := 0
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			for _, match := range selector.FindAllStringSubmatch(target.Expr, -1) {
				// Prometheus itself adds the job and the instance.
				var labels []string
				for _, label := range metricLabel.FindAllStringSubmatch(strings.ReplaceAll(match[2], "=~", "="), -1) {
					if label[1] != "job" && label[1] != "instance" {
						labels = append(labels, label[1]+"="+label[2])
					}
				}
				if len(pick(rows, match[1], labels...)) == 0 {
					t.Errorf("%s: nothing is %s", panel.Title, match[0])
				}
				seen++
			}
		}
	}
	if seen < 10 {
		t.Errorf("the dashboard names %d figures", seen)
	}
}

// TestAlertRules: every metric in them is one of a member or of a backup.
func TestAlertRules(t *testing.T) {
	s, a := start(t), newArchive(t)
	s.call("Put", `key:"a"`)
	a.run([]*server{s})
	ofBackup, err := getText("http://" + a.metrics + "/metrics")
	must(t, err)
	rules, err := os.ReadFile("../../docs/deploy/alerts.yaml")
	must(t, err)
	names, known := regexp.MustCompile(`\b(?:etcd|ringbolt)_\w+`).FindAllString(string(rules), -1), s.scrape()+ofBackup
	for _, name := range names {
		if !strings.Contains(known, "\n# TYPE "+name+" ") {
			t.Errorf("nothing is %s", name)
		}
	}
	if len(names) < 9 {
		t.Errorf("the rules name %d metrics", len(names))
	}
}
