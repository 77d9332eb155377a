// Package container tests the image and the compose file in deploy.
package container

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chorale/docs/doctest"
	"chorale/jepsen/procs"

	"github.com/rogpeppe/go-internal/testscript"
)

// conditions are the flags that turn on the slow parts of the script.
var conditions = map[string]*bool{
	"prometheus": flag.Bool("prometheus", false,
		"also run the dashboard's queries, with the installed prometheus and promtool"),
	"chaos": flag.Bool("chaos", false, "also inject faults with compose.hooks (Linux)"),
}

// TestCompose follows deploy/README.md. It needs a container engine but no registry.
func TestCompose(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	if out, err := exec.Command("docker", "info").CombinedOutput(); err != nil {
		t.Skipf("no container engine is running: %v\n%s", err, out)
	}
	if exec.Command("docker", "compose", "version").Run() != nil &&
		exec.Command("docker-compose", "version").Run() != nil {
		t.Skip("neither docker compose nor docker-compose is installed")
	}
	commands := doctest.Commands()
	commands["dashboard"] = dashboard
	testscript.Run(t, testscript.Params{
		Dir: "testdata", Cmds: commands,
		Condition: func(name string) (bool, error) { return *conditions[name], nil },
		Setup: func(e *testscript.Env) error {
			if err := doctest.Setup(e, "../.."); err != nil {
				return err
			}
			project := "chorale-test-" + e.Getenv("PORT")
			e.Setenv("COMPOSE_PROJECT_NAME", project)
			e.Setenv("HOME", os.Getenv("HOME")) // Docker's settings
			e.Setenv("DOCKER_HOST", os.Getenv("DOCKER_HOST"))
			e.Defer(func() { _ = exec.Command("sh", "-c", cleanUp, project).Run() })
			if *conditions["chaos"] {
				const tool = "chorale/cmd/chorale-chaos"
				build := exec.Command("go", "build", "-o", e.WorkDir+"/image/", tool)
				if out, err := build.CombinedOutput(); err != nil {
					return fmt.Errorf("build chorale-chaos: %w\n%s", err, out)
				}
			}
			return procs.Build(filepath.Join(e.WorkDir, "image", "chorale"), "")
		},
	})
}

// cleanUp removes what is left of the project $0.
const cleanUp = `label=label=com.docker.compose.project=$0
docker rm -fv $(docker ps -aqf $label)
docker volume rm $(docker volume ls -qf $label)
docker network rm $(docker network ls -qf $label)
docker rmi -f $0 $0-prometheus`

// dashboard waits until each query of a Grafana dashboard has a result. The arguments are the file and
// the URL of Prometheus.
func dashboard(ts *testscript.TestScript, _ bool, args []string) {
	var d struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	ts.Check(json.Unmarshal([]byte(ts.ReadFile(args[0])), &d))
	variables := strings.NewReplacer("$job", "chorale", "$__rate_interval", "1m")
	for _, p := range d.Panels {
		for _, target := range p.Targets {
			query := args[1] + "/api/v1/query?query=" + url.QueryEscape(variables.Replace(target.Expr))
			doctest.Commands()["within"](ts, false, []string{"2m", `"result":\[{`, "curl", "-s", query})
		}
	}
}
