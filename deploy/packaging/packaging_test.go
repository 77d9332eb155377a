//go:build linux

// Package packaging tests the deb and rpm packages under a real systemd. Run the test with "make suite NAME=packages".
package packaging

import (
	"flag"
	"strconv"
	"strings"
	"testing"
)

var (
	oldPackages = flag.String("old", "", "`directory` with a .deb and an .rpm of version "+oldVersion)
	newPackages = flag.String("new", "", "`directory` with a .deb and an .rpm of version "+newVersion)
	suite       = flag.String("suite", "", "`release` of Debian, such as trixie; by default that of this machine")
	keep        = flag.String("keep", "", "`directory` that keeps the fresh Debian system for the next run")
)

const (
	oldVersion = "0.0.1"
	newVersion = "0.0.2"

	guide   = "deploy/README.md"
	runbook = "docs/how-to/upgrading.md"

	mainPID = `systemctl show chorale --value -p MainPID`
	state   = `systemctl show chorale -p ActiveState -p UnitFileState -p Result -p ExecMainStatus -p NRestarts`
	journal = `sudo journalctl -u chorale -o cat`
	ready   = `chorale status --ready --wait 4m`
	// runningVersion asks the program of the running process, which may have been deleted since it started.
	runningVersion = `sudo /proc/$(` + mainPID + `)/exe --version`
)

// TestPackages installs a single node on the operator's machine, and from there a cluster on three others.
func TestPackages(t *testing.T) {
	if *oldPackages == "" {
		t.Skip("slow: use make suite NAME=packages")
	}
	machines := newMachines(t, debian(t), "desk", "n1", "n2", "n3")
	desk, nodes := machines[0], machines[1:]
	t.Log(desk.run(`cat /proc/1/comm /etc/debian_version; systemctl --version | sed -n 1p`, `\Asystemd$`))
	desk.give(*oldPackages, ".")
	desk.give(*newPackages, "new")

	checkRPM(desk)
	checkInstall(desk)
	checkSingleNode(desk)

	desk.follow(guide, "1.", "2.", "3.", "4.")
	desk.fails(`CHORALE_TOKEN= chorale topics`, `token`)
	checkHardening(nodes[0])
	desk.run(`chorale settings set segment-size 64KiB`) // so that the nodes write and merge data files
	load := startLoad(desk)
	checkReload(nodes[0])
	checkRestarts(desk, nodes, load)
	checkUpgrade(desk, nodes, load)
	n := load.finish()
	checkMessages(desk, nodes, n)
	checkRemoval(desk, nodes, n)

	// systemd restarts a node that has crashed, or that its filter of system calls has killed. That hides the failure.
	for _, m := range machines {
		m.run(journal+` | sed -En '/^panic:|^fatal error:|status=31/,+20p'`, `\A\z`)
	}
}

// TestChaos runs the example of "chorale-chaos help attach" in the shell that the guide leaves behind.
func TestChaos(t *testing.T) {
	if *oldPackages == "" {
		t.Skip("slow: use make suite NAME=packages")
	}
	machines := newMachines(t, debian(t), "desk", "n1", "n2", "n3")
	desk, nodes := machines[0], machines[1:]
	desk.give(*oldPackages, ".")
	desk.run(`sudo dpkg -i chorale_*.deb`)
	desk.follow(guide, "1.", "2.", "3.", "4.")

	// Like the firewall that the guide asks for, this rule accepts the packets of the other machines.
	const rule = `-A INPUT -s 10.0.0.0/24 -j ACCEPT`
	for _, m := range nodes {
		m.run(`sudo iptables ` + rule)
	}

	desk.run(`chorale-chaos help attach | sed -En 's/^  ([a-z]+ +ssh )/\1/p' >cluster.hooks`)
	desk.run(`printf '%s\n' 'rate 20' 'at 1s kill leader for=1s' 'at 1s stop follower for=1s' \
		'at 1s pause leader for=1s' 'at 1s partition leader for=1s shape=apart' >hooks.chaos`)
	command := desk.run(`chorale-chaos help attach | grep '^  chorale-chaos run'`)
	const application = ` --exec 'chorale subscribe shop/orders' --check 'chorale get shop/orders' \
		--load 'while sleep 0.5; do chorale publish shop/orders x; done'`
	t.Log(desk.run(command+` hooks.chaos --yes`+application, `^application +passed`, `^Passed`))

	for _, m := range nodes {
		m.run(`sudo iptables -S INPUT`, `\A-P INPUT ACCEPT\n`+rule+`\z`)
	}
}

// checkRPM takes a single node through the life of the .rpm, and then leaves no trace of it. Debian's rpm doesn't know
// the installed packages, hence --nodeps.
func checkRPM(m *machine) {
	m.run(`sudo rpm -U --nodeps chorale*.rpm`, `the node isn't started`)
	m.run(state, `^ActiveState=inactive$`, `^UnitFileState=disabled$`)
	m.run(`sudo rpm -V --nodeps chorale; sudo stat -c '%U:%G %a' /etc/chorale`, `^root:chorale 750$`)
	m.run(`echo '# edited' | sudo tee -a /etc/chorale/chorale.conf; sudo systemctl enable --now chorale`)
	m.run(`chorale init --nodes 1 --wait 4m`)
	m.run(`chorale publish app/rpm kept --timeout 4m; sudo rpm -U --nodeps new/chorale*.rpm`)
	m.run(runningVersion, newVersion)
	m.run(state, `^ActiveState=active$`, `^UnitFileState=enabled$`)
	m.run(`sudo rpm -e chorale`, `kept the messages`)
	m.run(state, `^ActiveState=inactive$`)
	m.run(`sudo rpm -U --nodeps new/chorale*.rpm; sudo mv /etc/chorale/chorale.conf{.rpmsave,}`)
	m.run(`sudo systemctl start chorale; `+ready+`; chorale get app/rpm`, `kept`)
	m.run(`sudo rpm -e chorale; sudo rm -r /etc/chorale /var/lib/chorale; sudo userdel chorale`)
}

// checkInstall checks the package before the node has settings.
func checkInstall(m *machine) {
	m.run(`sudo dpkg -i chorale_*.deb`, `the node isn't started`)
	m.run(state, `^ActiveState=inactive$`, `^UnitFileState=disabled$`)
	m.run(`sudo stat -c '%n %U:%G %a' /etc/chorale /etc/chorale/chorale.conf /var/lib/chorale; getent passwd chorale`,
		`^/etc/chorale root:chorale 750$`, `conf root:chorale 640$`, `^/var/lib/chorale chorale:chorale 700$`, `nologin$`)
	m.run(`sudo dpkg --verify chorale; systemd-analyze verify chorale.service`, `\A\z`)
	m.run(`man chorale; man chorale-serve`, `publish/subscribe`, `--bootstrap-expect`)
	m.run(`set +e; . /usr/share/bash-completion/bash_completion
		COMP_WORDS=(chorale subs) COMP_CWORD=1 COMP_LINE='chorale subs' COMP_POINT=12
		_completion_loader chorale; __start_chorale 2>/dev/null; echo "${COMPREPLY[@]}"`, `^subscribe`)
	m.run(`ls /usr/share/zsh/vendor-completions/_chorale /usr/share/fish/vendor_completions.d/chorale.fish`)

	m.run(`echo CHORALE_LOG_LEVEL=loud | sudo tee /etc/chorale/environment`)
	m.fails(`sudo systemctl start chorale`)
	m.run(state, `^ActiveState=failed$`, `^ExecMainStatus=2$`, `^NRestarts=0$`) // not "activating", as before a restart
	m.run(`sudo rm /etc/chorale/environment; sudo systemctl start chorale`)
	m.await(journal, `run chorale init`)
	m.run(`sudo systemctl stop chorale`)
}

func checkSingleNode(m *machine) {
	if out := m.follow(guide, "A first message"); !strings.Contains(out, "first message") {
		m.t.Error("the subscriber didn't get the first message")
	}
	m.run(`echo AWS_REGION=here | sudo install -m 600 /dev/stdin /etc/chorale/environment`)
	m.run(`sudo dpkg -i new/chorale_*.deb`)
	m.run(`sudo cat /proc/$(`+mainPID+`)/environ`, `AWS_REGION=here`)
	m.run(runningVersion, newVersion)
	m.run(ready+`; chorale get app/hello`, `first message`)

	m.run(`printf '#!/bin/sh\nexit 101\n' | sudo install /dev/stdin /usr/sbin/policy-rc.d`)
	m.run(`sudo dpkg -i chorale_*.deb; sudo rm /usr/sbin/policy-rc.d`, `policy-rc.d forbids`)
	m.run(runningVersion, newVersion)

	m.run(`sudo systemctl stop chorale; sudo dpkg -i chorale_*.deb`)
	m.run(state, `^ActiveState=inactive$`, `^UnitFileState=enabled$`)
	m.follow(guide, "Throw it away")
}

// checkHardening looks at the running process. Inside a container, systemd silently skips what it can't set up.
func checkHardening(m *machine) {
	report := m.run(`sudo systemd-analyze security chorale --threshold 15 --no-pager`)
	m.t.Log(report[strings.LastIndex(report, "\n")+1:])
	pid, uid := m.run(mainPID), m.run(`id -u chorale`)
	m.run(`cat /proc/`+pid+`/status`, `^Uid:(\t`+uid+`){4}$`, `^Umask:\t0077$`, `^NoNewPrivs:\t1$`, `^Seccomp:\t2$`,
		`^CapPrm:\t0+$`, `^CapEff:\t0+$`, `^CapBnd:\t0+$`, `^CapAmb:\t0+$`)
	filters := func(pid string) int {
		n, _ := strconv.Atoi(m.run(`sed -n 's/^Seccomp_filters:\t//p' /proc/` + pid + `/status`))
		return n
	}
	if node, container := filters(pid), filters("1"); node <= container {
		m.t.Errorf("the node has %d filters for system calls, and the container has %d by itself", node, container)
	}

	// Even root can't do these things in the node's view of the files.
	inside := `sudo nsenter --mount --target ` + pid + ` `
	for _, dir := range []string{"/etc/chorale", "/usr/bin", "/var/lib", "/var/log", "/sys/fs/cgroup"} {
		m.fails(inside+`mkdir `+dir+`/new`, `Read-only file system`)
	}
	m.run(inside + `sh -c 'mkdir /var/lib/chorale/new && rmdir /var/lib/chorale/new'`)
	m.run(`touch /tmp/outside`)
	m.fails(inside+`ls /tmp/outside`, `No such file`)
	m.fails(inside+`ls /home/alice`, `No such file`)
	m.fails(inside+`setpriv --reuid chorale --regid chorale --clear-groups ls /proc/1`, `No such file`)
	m.run(`sudo find /var/lib/chorale -perm /077; sudo find /etc/chorale -perm /027`, `\A\z`)

	// The restrictions must not take anything from the node.
	m.run(`ss -Hltn 'sport = 7070'`, `^LISTEN +\d+ +`+m.run(`cat /proc/sys/net/core/somaxconn`)+` `)
	m.run(`sudo curl -sS --cacert /etc/chorale/ca.crt --cert /etc/chorale/n1.crt --key /etc/chorale/n1.key `+
		`https://localhost:7071/metrics | grep ^process_`,
		`^process_start_time_seconds `, `^process_resident_memory_bytes `, `^process_open_fds `)
}

func checkReload(m *machine) {
	pid := m.run(mainPID)
	m.run(`sudo sed -i 's/^log-level.*/log-level = debug/' /etc/chorale/chorale.conf; sudo systemctl reload chorale`)
	m.await(journal, `log level.*debug`)
	m.run(mainPID, `^`+pid+`$`)
	m.run(`sudo sed -i 's/^log-level.*/log-level = info/' /etc/chorale/chorale.conf; sudo systemctl reload chorale`)
}

func checkRestarts(desk *machine, nodes []*machine, load *load) {
	recovered := func() {
		desk.t.Helper()
		desk.run(ready)
		load.awaitProgress()
	}
	m := nodes[0]
	m.run(`sudo systemctl stop chorale; `+state, `^ActiveState=inactive$`, `^Result=success$`, `^ExecMainStatus=0$`)
	m.run(`sudo systemctl start chorale; ss -Hltn`, `:7070 `)
	recovered()

	// After SIGQUIT, a Go program ends as it does after a panic.
	for i, signal := range []string{"KILL", "QUIT"} {
		m.run(`sudo kill -` + signal + ` $(` + mainPID + `)`)
		m.await(state, `^NRestarts=`+strconv.Itoa(i+1)+`$`)
		recovered()
	}

	for _, m := range nodes {
		m.reboot()
		m.run(journal+` --boot -1`, `INFO.* stopped\n(.*\n)?chorale.service: Deactivated successfully.\nStopped.*(\n.*)?\z`)
		recovered()
	}

	for _, m := range nodes {
		m.kill()
	}
	for _, m := range nodes {
		m.boot()
	}
	recovered()
}

func checkUpgrade(desk *machine, nodes []*machine, load *load) {
	// While n3 is down, the cluster can't spare n1.
	nodes[0].give(*newPackages, "new")
	nodes[2].awaitBoot()
	nodes[2].run(`sudo systemctl stop chorale`)
	pid := nodes[0].run(mainPID)
	nodes[0].run(`sudo dpkg -i new/chorale_*.deb`, `too few voters`, `THE OLD VERSION STILL RUNS`)
	nodes[0].run(mainPID, `^`+pid+`$`)
	nodes[0].run(runningVersion, oldVersion)
	load.awaitProgress()
	nodes[2].run(`sudo systemctl start chorale`)

	desk.run(`sudo install -d -o alice /backup`)
	desk.follow(runbook)
	for _, m := range nodes {
		m.run(runningVersion, newVersion)
		m.run(journal, `draining`)
	}
	load.awaitProgress()
}

// checkRemoval removes and purges the package on all nodes, and installs it again.
func checkRemoval(desk *machine, nodes []*machine, messages int) {
	const sums = `sudo find /var/lib/chorale /etc/chorale -type f ! -name chorale.conf -exec sha256sum {} + | sort`
	for _, m := range nodes {
		m.run(`sudo dpkg -r chorale`, `kept the messages`)
		m.run(state+`; ss -Hltn 'sport = 7070' | wc -l`, `^ActiveState=inactive$`, `^0$`)
		m.run(`find /etc/systemd /usr/bin /usr/lib/systemd -name 'chorale*'`, `\A\z`)
		before := m.run(sums, `identity.json`, `gossip.key`)
		m.run(`sudo cp /etc/chorale/chorale.conf saved.conf; sudo dpkg -P chorale`, `kept the messages`)
		m.fails(`sudo ls /etc/chorale/chorale.conf`, `No such file`)
		if after := m.run(sums); after != before {
			m.t.Errorf("%s: the purge changed the files from\n%s\nto\n%s", m.name, before, after)
		}
	}
	for _, m := range nodes {
		m.run(`sudo dpkg -i chorale.deb; sudo cp saved.conf /etc/chorale/chorale.conf; sudo systemctl start chorale`)
	}
	desk.run(ready)
	checkMessages(desk, nodes, messages)
	desk.run(`chorale verify`, `^n1 +[1-9]`)
}
