package contract

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// awaitDoctor waits until `ctl doctor` prints the texts, with the exit code for that state.
func awaitDoctor(t *testing.T, s *server, isWell bool, texts ...string) {
	t.Helper()
	eventually(t, func() error {
		said, err := exec.Command(executable, "ctl", "--endpoints", s.address, "doctor").CombinedOutput()
		if (err == nil) != isWell || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(said), text) }) {
			return errors.New(string(said))
		}
		return nil
	})
}

func TestDoctorExaminesEtcd(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := servingEtcds(t, folder, version, 3)
		s := members[0]
		awaitDoctor(t, s, true, "etcd "+version, "leader", members[2].name, "All is well")
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: s.member.ID, Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(s.conn).Alarm(s.context(), alarm)
		must(t, err)
		awaitDoctor(t, s, false, "NOSPACE", "alarm disarm")
		moveCheck(t, s, true, "warning  alarms")
		members[1].kill()
		members[2].kill()
		awaitDoctor(t, s, false, "There is no leader", "Bring back")
	})
}

func TestMoveCheckFindsMembersThatDiffer(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		moveCheck(t, differingEtcds(t, folder, version, 1)[0], false, "the members differ")
	})
}

// TestMoveCheckWarnsOfRightsAndPackages: neither prevents the move.
func TestMoveCheckWarnsOfRightsAndPackages(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s := newCluster(t, 1)[0]
		data, script := filepath.Join(s.dir, "var/lib/etcd/default"), filepath.Join(s.dir, "var/lib/dpkg/info/etcd-server.postrm")
		must(t, os.MkdirAll(filepath.Dir(script), 0o700))
		must(t, os.WriteFile(script, []byte("\trm -rf /var/lib/etcd || true\n"), 0o700))
		s.path, s.runsEtcd, s.flags = filepath.Join(folder, "etcd"), true, []string{"--data-dir=" + data}
		storeFounding(t, version, runCluster(t, []*server{s})...)
		enableUsers(t, s)
		_, refused := pb.NewClusterClient(s.conn).MemberList(s.context(), &pb.MemberListRequest{})
		eventually(t, func() error {
			check := exec.Command(executable, "utl", "move", "--check", "--data-dir", data)
			check.Env = []string{"ETCDCTL_USER=root:secret", "DPKG_ROOT=" + s.dir}
			said, err := check.CombinedOutput()
			hasRights := strings.Contains(string(said), `may compact: grant it to those of "half"`)
			if err != nil || !strings.Contains(string(said), "a purge of the package") || hasRights != (refused == nil) {
				return errors.New(string(said))
			}
			return nil
		})
	})
}

func TestSwappedMemberWithoutItsDiskRefuses(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s := servingEtcds(t, folder, version, 3)[2]
		s.kill()
		must(t, os.RemoveAll(s.data()))
		s.flags = []string{"--move-from=" + s.path}
		refuses(t, executable, s, "the other members still run etcd")
		if _, err := os.Stat(s.data()); err == nil {
			t.Error("the refusal has left a directory")
		}
	})
}
