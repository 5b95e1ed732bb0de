package examples

import "testing"

func TestTestingGuide(t *testing.T) {
	t.Parallel()
	test := blocksOf(t, "../../../docs/guides/testing.md", "go")[0]
	runGo(t, "test", "-vet=off", "-count=1", write(t, t.TempDir(), "mail_test.go", test))
}
