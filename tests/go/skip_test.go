package contract

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// notChecked skips a test that cannot run here. The gate collects the line for its summary.
func notChecked(t testing.TB, why ...any) {
	t.Helper()
	reason := strings.ReplaceAll(fmt.Sprint(why...), "\n", " ")
	fmt.Fprintf(os.Stderr, "\n!!! NOT CHECKED: %s: %s\n", t.Name(), reason)
	t.SkipNow()
}
