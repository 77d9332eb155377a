package check

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

type manifests struct {
	set      apps.StatefulSet
	budget   policy.PodDisruptionBudget
	services []*core.Service
	image    string // after Kustomize has replaced it
}

// load reads a directory with a kustomization. Like the API server, it refuses unknown fields, repeated
// fields and wrong types.
func load(dir string) (m manifests) {
	var k struct {
		Resources []string
		Images    []struct{ Name, NewName, NewTag string }
	}
	check(yaml.Unmarshal(must(os.ReadFile(filepath.Join(dir, "kustomization.yaml"))), &k))
	for _, file := range k.Resources {
		for text := range strings.SplitSeq(string(must(os.ReadFile(filepath.Join(dir, file)))), "\n---\n") {
			var head struct{ APIVersion, Kind string }
			check(yaml.Unmarshal([]byte(text), &head))
			var object any
			switch head.APIVersion + " " + head.Kind {
			case "apps/v1 StatefulSet":
				object = &m.set
			case "policy/v1 PodDisruptionBudget":
				object = &m.budget
			case "v1 Service":
				m.services = append(m.services, new(core.Service))
				object = m.services[len(m.services)-1]
			}
			if problems, err := json.UnmarshalStrict(must(yaml.YAMLToJSONStrict([]byte(text))), object); err != nil ||
				problems != nil {
				panic(fmt.Sprint(file, ": ", head, err, problems))
			}
		}
	}
	if image := k.Images[0]; image.Name == m.container().Image {
		m.image = image.NewName + ":" + image.NewTag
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

// TestManifests checks the schema, and that the manifests refer to each other correctly.
func TestManifests(t *testing.T) {
	m := load("../kubernetes")
	selectors := []map[string]string{m.set.Spec.Selector.MatchLabels, m.budget.Spec.Selector.MatchLabels}
	for _, s := range m.services {
		selectors = append(selectors, s.Spec.Selector)
		for _, p := range s.Spec.Ports {
			if m.port(p.TargetPort.StrVal) != p.Port {
				t.Errorf("service %s: the container has no port %s with number %d", s.Name, p.TargetPort.StrVal, p.Port)
			}
		}
	}
	for _, s := range selectors {
		if !reflect.DeepEqual(s, m.set.Spec.Template.Labels) {
			t.Errorf("the selector %v differs from the labels of the pods", s)
		}
	}
}
