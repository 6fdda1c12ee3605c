package contract

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// says runs a command that has to succeed, and returns its standard output.
func (a *archive) says(words ...string) string {
	a.t.Helper()
	var complaints strings.Builder
	command := a.command(words...)
	command.Stderr = &complaints
	said, err := command.Output()
	if err != nil {
		a.t.Fatalf("%q: %v: %s", words, err, &complaints)
	}
	return string(said)
}

// momentBefore is what an operator reads from the first burst or termination in a log.
func momentBefore(t *testing.T, log string) string {
	found := regexp.MustCompile(`before it: --revision (\d+)`).FindStringSubmatch(log)
	if found == nil {
		t.Fatalf("the log names no moment:\n%s", log)
	}
	return "--revision=" + found[1]
}

func expectParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is not in\n%s", part, text)
		}
	}
}

func TestUndeletePrefix(t *testing.T) {
	t.Run("ringbolt", func(t *testing.T) { undeletePrefix(t, start(t)) })
	eachEtcd(t, func(t *testing.T, folder, _ string) { undeletePrefix(t, startBinary(t, filepath.Join(folder, "etcd"))) })
}

func undeletePrefix(t *testing.T, s *server) {
	a, c, endpoint := newArchive(t), s.client(), "--endpoints="+s.address
	a.run([]*server{s})
	value := "top-secret\x00\xff\n"
	for i := range 8 {
		_, err := c.Put(t.Context(), fmt.Sprint("app/", i), value)
		must(t, err)
	}
	_, err := c.Delete(t.Context(), "app/", clientv3.WithPrefix())
	must(t, err)
	before := putAndAwait(a, c, "app/3")

	log := a.says("log", "--prefix", "app/", "--deletions")
	moment := momentBefore(t, log)
	if all := a.says("log", "--prefix", "app/", "-w", "json"); strings.Count(log, "\n") != 2 ||
		strings.Count(all, `"created"`) != 9 || strings.Contains(all, "top-secret") {
		t.Errorf("the logs are\n%s\nand\n%s", log, all)
	}
	if got := a.says("get", "app/0", moment); got != value {
		t.Errorf("the value is %q", got)
	}
	a.refuses("did not exist", "get", "app/0")
	a.refuses("--other-cluster", "undelete", "app/0", moment, "--confirm", "--endpoints="+startBinary(t, executable).address)

	// Only the second run writes.
	for i, flags := range [][]string{{}, {"--confirm"}, {"--confirm"}} {
		said := a.says(append([]string{"undelete", "--prefix", "app/", moment, endpoint}, flags...)...)
		all, err := c.Get(t.Context(), "app/", clientv3.WithPrefix())
		must(t, err)
		if written := all.Header.Revision - before; written != min(int64(i), 1)*7 || !strings.Contains(said, "Left alone: app/3") {
			t.Fatalf("run %d has made %d revisions: %s", i, written, said)
		}
		for _, kv := range all.Kvs {
			if (string(kv.Value) == value) == (string(kv.Key) == "app/3") {
				t.Errorf("%s is %q", kv.Key, kv.Value)
			}
		}
	}
}

func TestUndeleteOverwrites(t *testing.T) {
	s, a := start(t), newArchive(t)
	c, key, saved := s.client(), "/registry/configmaps/shop/settings", filepath.Join(t.TempDir(), "saved")
	a.run([]*server{s})
	versions := []string{`{"metadata": {"uid": "1"}, "data": {"a": "right"}}`, `{"metadata": {"uid": "1"}}`}
	first, err := c.Put(t.Context(), key, versions[0])
	must(t, err)
	_, err = c.Put(t.Context(), key, versions[1])
	must(t, err)
	putAndAwait(a, c, "k")

	words := []string{"undelete", "-n", "shop", "--overwrite", fmt.Sprint("--revision=", first.Header.Revision), "--endpoints=" + s.address, "--wait=0s"}
	a.refuses("-n shop configmap/settings", append(words, "cm/setings")...)
	a.refuses("--save-to", append(words, "cm/settings", "--confirm", "--save-to="+saved+"/missing")...)
	a.says(append(words, "cm/settings")...)
	holds := func(want string) {
		t.Helper()
		got, err := c.Get(t.Context(), key)
		if must(t, err); string(got.Kvs[0].Value) != want {
			t.Fatalf("the value is %s", got.Kvs[0].Value)
		}
	}
	holds(versions[1])
	a.says(append(words, "cm/settings", "--confirm", "--save-to="+saved)...)
	holds(versions[0])
	if value, _ := os.ReadFile(saved); string(value) != versions[1] {
		t.Errorf("the saved value is %q", value)
	}
}

func TestUndeleteLogGoesOnAfterDamageAndGaps(t *testing.T) {
	s, a := start(t), newArchive(t)
	c := s.client()
	remove := func(key string) int64 {
		deleted, err := c.Delete(t.Context(), key)
		must(t, err)
		return deleted.Header.Revision
	}
	a.run([]*server{s})
	for _, key := range []string{"in-damage", "in-gap", "late"} {
		putAndAwait(a, c, key)
	}
	damaged := remove("in-damage")
	putAndAwait(a, c, "k")
	a.kill()
	remove("in-gap")
	put, err := c.Put(t.Context(), "k", "2")
	must(t, err)
	_, err = c.Compact(t.Context(), put.Header.Revision)
	must(t, err)
	a.run([]*server{s})
	a.await(put.Header.Revision)
	late := remove("late")
	a.await(late)
	segments, _ := filepath.Glob(fmt.Sprintf("%s/*/*/%013d-*.segment", a.folder, damaged))
	for _, segment := range segments {
		must(t, os.Truncate(segment, 60))
	}

	said, err := a.command("log", "--deletions").CombinedOutput()
	must(t, err)
	lastKnown := fmt.Sprintf("  (in a gap; the archive last has it at --revision %d)", damaged-1)
	expectParts(t, string(said), ".segment: ", "are missing", "in-damage"+lastKnown, "in-gap"+lastKnown,
		fmt.Sprintf("late  (before it: --revision %d)", late-1))
	a.says("undelete", "in-gap", fmt.Sprint("--revision=", damaged-1), "--endpoints="+s.address, "--confirm")

	// No full backup follows this hole.
	putAndAwait(a, c, "k")
	a.kill()
	segments, _ = filepath.Glob(fmt.Sprintf("%s/*/*/%013d-*.segment", a.folder, late))
	for _, segment := range segments {
		must(t, os.Remove(segment))
	}
	said, _ = a.command("log", "--deletions").CombinedOutput()
	expectParts(t, string(said), fmt.Sprintf("the segment from revision %d on is missing", late))
}
