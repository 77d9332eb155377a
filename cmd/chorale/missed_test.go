package main

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/client/admin"
	"chorale/node/choraletest"

	"github.com/spf13/cobra"
)

// unknownNames name something that doesn't exist, so they must fail.
var unknownNames = []string{
	"certs reinstate " + someKey, "certs revoke --node none --yes", "drain none", "erasures begin 9",
	"erasures forget-backup none", "erasures list 9", "get none", "groups consume none",
	"groups dead-letters drop none --yes", "groups dead-letters list none", "groups dead-letters retry none --yes",
	"groups delete none --yes", "groups seek none tip --yes", "groups show none", "groups skip none --yes",
	"members delete none --yes", "members demote none", "members promote none",
	"members transfer-leadership none",
	"quotas delete none/**", "quotas delete none", "quotas delete --default",
	"quotas set none --stored-bytes 1", "retention delete none/**", "retention delete **", "settings set none 1",
	"tokens revoke none --yes", "tokens rotate none --yes", "delete none/** --erase --yes",
	"delete none/** --erase --dry-run",
}

// unmatchedFilters select nothing. That can be intended, so they must succeed, and say so.
var unmatchedFilters = []string{
	"delete b/** --yes", "delete b/** --dry-run", "delete b/** --erase --forgotten --yes",
	"diff b/** 0", "explain b/**",
	"export b/**", "groups create g b/**", "groups list b/**", "groups seek g --filter c/** --yes",
	"quotas set b/** --max-topics 1", "retention set b/** --age 1h",
	"subscribe b/** --until-tip", "topics b/**",
}

// otherFilters are further places for a filter. Like unmatchedFilters, they must refuse wildcards of MQTT and NATS.
var otherFilters = []string{
	"get b/**", "groups consume g b/** --until-tip", "publish a/1 x --unchanged b/** --since 1", "retention delete b/**",
}

// withoutTarget lists the other commands that have arguments, by the reason.
var withoutTarget = map[string][]string{
	"it creates what it names": {
		"backup", "certs client", "certs node", "mirrors create", "publish", "tokens create", "tokens issue",
	},
	"it needs two clusters, so testdata/mirror.txtar checks it": {"mirrors run"},
	"it names nothing in the cluster": {
		"backup verify", "bench recover", "bench subscribe", "completion", "contexts create", "contexts delete",
		"contexts show", "contexts use", "import", "inspect", "recover-quorum", "reset", "restore", "split",
	},
}

func TestMissedTargetsAreReported(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.open("POST messages", `{"topic":"a/1"}`)
	try := func(command string) (code int, output string) {
		var out strings.Builder
		code = run(append(strings.Fields(command), "--addr", n.Addresses()[0]), strings.NewReader(""), &out, &out)
		return code, out.String()
	}
	for _, command := range slices.Concat(unmatchedFilters, otherFilters) {
		for _, foreign := range []string{"/#", "/>", "/+/**", ".>"} {
			changed := strings.Replace(command, "/**", foreign, 1)
			if changed == command {
				continue
			}
			if code, out := try(changed); code == exitOK || !strings.Contains(out, "/**") {
				t.Errorf("chorale %s: exit code %d, and %q; want a refusal that shows our wildcard", changed, code, out)
			}
		}
	}
	for _, command := range unknownNames {
		if code, out := try(command); code == exitOK || strings.Contains(out, "unknown flag") {
			t.Errorf("chorale %s: exit code %d, and %q; want it to miss its target", command, code, out)
		}
	}
	missed := regexp.MustCompile(`(?i)no (topic|session|group) (match|has|with)`)
	for _, command := range unmatchedFilters {
		if code, out := try(command); code != exitOK || !missed.MatchString(out) {
			t.Errorf("chorale %s: exit code %d, and %q; want success with a warning", command, code, out)
		}
	}
	for _, command := range []string{
		"retention set a/** --age 1h", "retention delete a/**", "quotas set a/** --max-topics 1", "quotas delete a/**",
		"groups create h a/**", "delete a/** --yes", "delete a/** --erase --yes",
	} {
		if code, out := try(command); code != exitOK || strings.Contains(out, "WARNING: no") {
			t.Errorf("chorale %s: exit code %d, and %q; want success without a warning", command, code, out)
		}
	}
}

// TestEachTargetIsTried also gives each command an empty argument, as a script does whose variable isn't set.
func TestEachTargetIsTried(t *testing.T) {
	root, known := newRootCmd(), map[*cobra.Command]bool{}
	exempt := slices.Concat(slices.Collect(maps.Values(withoutTarget))...)
	for _, command := range slices.Concat(unknownNames, unmatchedFilters, exempt) {
		cmd, _, _ := root.Find(strings.Fields(command))
		known[cmd] = true
	}
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		if cmd.Hidden || cmd.Name() == "help" {
			return
		}
		if cmd.Use != cmd.Name() && !known[cmd] {
			t.Errorf("%s has arguments: add it to unknownNames, unmatchedFilters or withoutTarget", cmd.CommandPath())
		}
		if cmd != root && cmd.Name() != "publish" && cmd.ValidateArgs([]string{""}) == nil {
			t.Errorf("%s accepts an empty argument", cmd.CommandPath())
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(root)
}

func TestAdminReportsMissedTargets(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.open("POST messages", `{"topic":"a/1"}`)
	ctx, a := t.Context(), admin.New(n.Client())
	for filter, missed := range map[string]bool{"a/**": false, "b/**": true} {
		policy, policyErr := a.SetRetention(ctx, admin.RetentionPolicy{Filter: filter, KeepLast: 1})
		quota, quotaErr := a.SetQuota(ctx, admin.Quota{Subtree: filter, Topics: 1})
		erased, eraseErr := a.EraseForgotten(ctx, filter)
		n.check(nil, cmp.Or(policyErr, quotaErr, eraseErr))
		byCall := map[string]string{"SetRetention": policy, "SetQuota": quota, "Erase": erased.GetWarning()}
		for call, warning := range byCall {
			if (warning != "") != missed {
				t.Errorf("%s of %s: got the warning %q; want one: %v", call, filter, warning, missed)
			}
		}
	}
}
