package check

import (
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

const chart = "../helm/chorale"

// manifests are the objects of a rendered chart. Those that it lacks have no name.
type manifests struct {
	set      apps.StatefulSet // the voters
	readers  apps.StatefulSet
	hook     batch.Job
	cronJobs []*batch.CronJob
	budget   policy.PodDisruptionBudget
	network  networking.NetworkPolicy
	size     core.ConfigMap
	monitor  map[string]any // its type belongs to the Prometheus Operator
	services []*core.Service
}

// decode reads the output of helm template. Like the API server, it refuses unknown fields, repeated
// fields and wrong types.
func decode(rendered string) (m manifests) {
	for text := range strings.SplitSeq(rendered, "\n---\n") {
		var head struct{ APIVersion, Kind string }
		must.Do(yaml.Unmarshal([]byte(text), &head))
		var object any
		switch head.APIVersion + " " + head.Kind {
		case "apps/v1 StatefulSet":
			object = &m.set
			if strings.Contains(text, "CHORALE_NON_VOTER") {
				object = &m.readers
			}
		case "batch/v1 Job":
			object = &m.hook
		case "batch/v1 CronJob":
			m.cronJobs = append(m.cronJobs, new(batch.CronJob))
			object = m.cronJobs[len(m.cronJobs)-1]
		case "policy/v1 PodDisruptionBudget":
			object = &m.budget
		case "networking.k8s.io/v1 NetworkPolicy":
			object = &m.network
		case "v1 ConfigMap":
			object = &m.size
		case "monitoring.coreos.com/v1 ServiceMonitor":
			object = &m.monitor
		case "v1 Service":
			m.services = append(m.services, new(core.Service))
			object = m.services[len(m.services)-1]
		}
		if problems, err := json.UnmarshalStrict(must.Get(yaml.YAMLToJSONStrict([]byte(text))), object); err != nil ||
			problems != nil {
			panic(fmt.Sprint(head, err, problems))
		}
	}
	return m
}

func (m manifests) container() core.Container { return m.set.Spec.Template.Spec.Containers[0] }

// port returns the number of the container's port with this name, or 0.
func (m manifests) port(name string) int32 {
	ports := m.container().Ports
	if i := slices.IndexFunc(ports, func(p core.ContainerPort) bool { return p.Name == name }); i >= 0 {
		return ports[i].ContainerPort
	}
	return 0
}

// runHelm runs the real Helm, and returns its output.
func runHelm(args ...string) (string, error) {
	out, err := exec.Command(*helmProgram, args...).CombinedOutput()
	return string(out), err
}

func mustRunHelm(t *testing.T, args ...string) string {
	t.Helper()
	out, err := runHelm(args...)
	if err != nil {
		t.Fatalf("helm %v: %v\n%s", args, err, out)
	}
	return out
}

const (
	leastValues = "--set=image.repository=chorale"
	allValues   = "--values=testdata/all-values.yaml"
)

// TestManifests checks the schema, and that the objects refer to each other correctly.
func TestManifests(t *testing.T) {
	clientPorts := []int32{7070, 7071}
	for _, values := range []string{leastValues, allValues} {
		mustRunHelm(t, "lint", "--strict", chart, values)
		m := decode(mustRunHelm(t, "template", "events", chart, values))
		rules := m.network.Spec.Ingress
		selectors := []map[string]string{
			m.set.Spec.Selector.MatchLabels, m.budget.Spec.Selector.MatchLabels,
			m.network.Spec.PodSelector.MatchLabels, rules[0].From[0].PodSelector.MatchLabels,
		}
		var served, open []int32
		for _, s := range m.services {
			selectors = append(selectors, s.Spec.Selector)
			for _, p := range s.Spec.Ports {
				if m.port(p.TargetPort.StrVal) != p.Port {
					t.Errorf("service %s: the container has no port %s with number %d", s.Name, p.TargetPort.StrVal, p.Port)
				}
				if s.Name == "events" {
					served = append(served, p.Port)
				}
			}
		}
		for _, s := range selectors {
			if !selects(s, m.set.Spec.Template) || selects(s, m.hook.Spec.Template) ||
				s["app.kubernetes.io/instance"] != "events" {
				t.Errorf("the selector %v doesn't select just the nodes of this release", s)
			}
		}
		if selects(m.budget.Spec.Selector.MatchLabels, m.readers.Spec.Template) {
			t.Error("the disruption budget counts non-voters")
		}
		if !selects(rules[1].From[0].PodSelector.MatchLabels, m.hook.Spec.Template) {
			t.Error("the network policy shuts out the Jobs")
		}
		for _, p := range rules[2].Ports {
			open = append(open, p.Port.IntVal)
		}
		if !slices.Equal(served, clientPorts) || !slices.Equal(open, clientPorts) {
			t.Errorf("%s: the service has the ports %v, and the policy opens %v; want %v", values, served, open, clientPorts)
		}
	}
}

func selects(selector map[string]string, pod core.PodTemplateSpec) bool {
	for key, value := range selector {
		if pod.Labels[key] != value {
			return false
		}
	}
	return true
}

// TestScaling checks that scaling restarts no pod, and that the budget keeps a majority if there can be one.
func TestScaling(t *testing.T) {
	three := decode(mustRunHelm(t, "template", "events", chart, leastValues))
	for replicas, want := range map[int]int{1: 0, 2: 2, 3: 2, 5: 4} {
		m := decode(mustRunHelm(t, "template", "events", chart, leastValues, fmt.Sprint("--set=replicas=", replicas)))
		if got := m.budget.Spec.MinAvailable.IntValue(); got != want {
			t.Errorf("%d replicas: the budget keeps %d, want %d", replicas, got, want)
		}
		if !reflect.DeepEqual(m.set.Spec.Template, three.set.Spec.Template) {
			t.Errorf("%d replicas: the pods differ from those of three", replicas)
		}
	}
}

// TestStopped checks that a stopped release runs nothing, however often a tool applies it.
func TestStopped(t *testing.T) {
	m := decode(mustRunHelm(t, "template", "events", chart, allValues, "--set=stopped=true"))
	if *m.set.Spec.Replicas+*m.readers.Spec.Replicas != 0 || m.hook.Name != "" {
		t.Error("nodes or the hook would run")
	}
	if want := 3*(5+2) + 2*2; len(m.cronJobs) != want {
		t.Errorf("got %d templates of Jobs, want %d", len(m.cronJobs), want)
	}
	for _, c := range m.cronJobs {
		user := c.Spec.JobTemplate.Spec.Template.Spec.SecurityContext
		if !*c.Spec.Suspend || !reflect.DeepEqual(user, m.set.Spec.Template.Spec.SecurityContext) {
			t.Errorf("%s would run by itself, or as another user than the nodes", c.Name)
		}
	}
}

// TestBackupGenerations checks that each day of the week has its own backup, which can be verified and restored.
func TestBackupGenerations(t *testing.T) {
	for values, place := range map[string]string{
		"backup.claim=backups,backup.to=first":  "/backups/first/%d",
		"backup.to=s3://bucket/daily":           "s3://bucket/daily/%d",
		"backup.to=s3://bucket/daily/?region=x": "s3://bucket/daily/%d?region=x",
	} {
		jobs := map[string]batch.CronJobSpec{}
		for _, stopped := range []string{"--set=stopped=false", "--set=stopped=true"} {
			rendered := mustRunHelm(t, "template", "events", chart, leastValues, "--set="+values, stopped)
			for _, c := range decode(rendered).cronJobs {
				jobs[c.Name] = c.Spec
			}
		}

		for day := 1; day <= 7; day++ {
			want := fmt.Sprintf(place, day)
			for _, action := range []string{"backup", "verify", "repair", "restore"} {
				name := fmt.Sprintf("events-%s-%d", action, day)
				containers := jobs[name].JobTemplate.Spec.Template.Spec.Containers
				if len(containers) != 1 || !slices.Contains(containers[0].Args, want) {
					t.Errorf("%s: %s doesn't use %s", values, name, want)
				}
			}

			backup := jobs[fmt.Sprint("events-backup-", day)]
			if backup.Schedule != fmt.Sprint("0 3 * * ", day%7) || backup.StartingDeadlineSeconds == nil {
				t.Errorf("%s: generation %d can be replaced on another day", values, day)
			}
		}
	}
}

// TestBackupsAreChecked checks that a scheduled Job reads each generation, with or without a secret key.
func TestBackupsAreChecked(t *testing.T) {
	for values, argument := range map[string]string{
		"backup.to=s3://b":                           "verify",
		"backup.to=s3://b,backup.recipients={age1x}": "--repair",
		"backup.to=s3://b,backup.identitySecret=key,backup.recipients={age1x}": "verify",
	} {
		checks := 0
		for _, c := range decode(mustRunHelm(t, "template", "events", chart, leastValues, "--set="+values)).cronJobs {
			if !*c.Spec.Suspend && slices.Contains(c.Spec.JobTemplate.Spec.Template.Spec.Containers[0].Args, argument) {
				checks++
			}
		}
		if checks != 7 {
			t.Errorf("%s: %d scheduled Jobs have %s, want 7", values, checks, argument)
		}
	}
}

// TestValues checks that each value has an effect. The words in all-values.yaml that begin with "my" must all appear.
func TestValues(t *testing.T) {
	rendered := mustRunHelm(t, "template", "events", chart, allValues) +
		mustRunHelm(t, "template", "events", chart, allValues, "--set=stopped=true")
	others := []string{`"1000000"`, "7Gi", "3Gi", "replicas: 5", "replicas: 2", "fsGroup: 1000680000"}
	for _, want := range append(markedValues(), others...) {
		if !strings.Contains(rendered, want) {
			t.Errorf("the objects lack %s", want)
		}
	}
	m := decode(mustRunHelm(t, "template", "events", chart, leastValues,
		"--set=disruptionBudget.enabled=false,networkPolicy.enabled=false,separateMachines=false,user=auto"))
	if m.readers.Name+m.budget.Name+m.network.Name != "" || m.monitor != nil || m.cronJobs != nil ||
		m.set.Spec.Template.Spec.SecurityContext.RunAsUser != nil ||
		m.set.Spec.Template.Spec.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil {
		t.Errorf("something that is turned off is there: %+v", m)
	}
}

func markedValues() []string {
	return regexp.MustCompile(`\bmy[\w-]+`).FindAllString(string(must.Get(os.ReadFile("testdata/all-values.yaml"))), -1)
}

func TestWrongValues(t *testing.T) {
	for values, want := range map[string]string{
		"image.repository=":             "say where you have pushed the image",
		"replica=3":                     "'replica' not allowed",
		"replicas=three":                "/replicas",
		"replicas=10":                   "1 to 9",
		"replicas=0":                    "set stopped=true",
		"user=0":                        "/user",
		"backup.to=nightly":             "a directory in backup.claim",
		"backup.claim=backups":          "backup.to is empty",
		"storage.size=100GiB":           "/storage/size",
		"settings.bootstrap-expect=3":   "the chart sets this flag",
		"objectStore.url=bucket":        "/objectStore/url",
		"objectStore.localHistory=1GiB": "objectStore.url is empty",
		"serviceMonitor.enabled=true":   "name a secret with a Chorale token",
	} {
		out, err := runHelm("template", "events", chart, leastValues, "--set="+values)
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: got %v, %.300s; want an error with %q", values, err, out, want)
		}
	}
}

func TestNotes(t *testing.T) {
	for values, want := range map[string]string{leastValues: "init --nodes 3", allValues: "init --nodes 5"} {
		if out := mustRunHelm(t, "install", "--dry-run=client", "events", chart, values); !strings.Contains(out, want) {
			t.Errorf("%s: the notes lack %q:\n%s", values, want, out)
		}
	}
}
