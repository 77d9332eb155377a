package main

import "chorale/cmd/internal/cli"

// habits are what people type who know Unix, Kafka, NATS or MQTT. Add only a habit that has one obvious meaning.
var habits = cli.Habits{
	Commands: map[string]string{
		"list":          "topics",
		"du":            "topics --sort=bytes",
		"topics list":   "topics",
		"topics show":   "topics",
		"topics delete": "delete",

		"produce": "publish",
		"put":     "publish",
		"consume": "subscribe",
		"cat":     "subscribe --until-tip",
		"head":    "subscribe --until-tip --limit=10",
		"tail":    "subscribe --until-tip --last=10",
		"watch":   "subscribe --from=latest",

		"tail --from":  "subscribe --until-tip",
		"tail --since": "subscribe --until-tip",

		"consumer":                   "groups",
		"consumers":                  "groups",
		"lag":                        "groups list",
		"subscribe --group":          "groups consume",
		"groups reset-offsets":       "groups seek",
		"groups dlq":                 "groups dead-letters",
		"groups dead-letters delete": "groups dead-letters drop",

		"erase":           "delete --erase",
		"erasures create": "delete --erase",
		"retention clear": "retention delete",
		"quotas clear":    "quotas delete",
		"tokens delete":   "tokens revoke",
		"mqtt clients":    "mqtt list",
		"mqtt delete":     "mqtt end",

		"server":         "serve",
		"nodes":          "members",
		"members drain":  "drain",
		"backup create":  "backup",
		"backup restore": "restore",
	},
	Flags: map[string]string{
		"-s":                 "--addr",
		"--server":           "--addr",
		"--bootstrap-server": "--addr",

		"-t":             "TOPIC FILTER",
		"--topic":        "TOPIC FILTER",
		"--filter":       "FILTER",
		"-m":             "PAYLOAD",
		"--seq":          "SEQ",
		"groups --group": "NAME",

		"--since":                   "--from",
		"--offset":                  "--from",
		"--from-beginning":          "--from=first",
		"subscribe --all":           "--from=first",
		"subscribe --new":           "--from=tip",
		"groups seek --to":          "--from",
		"groups seek --to-earliest": "--from=first",
		"groups seek --to-latest":   "--from=tip",
		"--tail":                    "--last",
		"tail -n":                   "--last",
		"tail -N":                   "--last",
		"head -N":                   "--limit",
		"--count":                   "--limit",
		"--max-messages":            "--limit",
		"--follow":                  "--until-tip=false --watch",
		"-f":                        "--until-tip=false --watch",

		"--raw":    "--output=raw",
		"--format": "--output",
		"-o":       "--format",
		"--output": "--format",

		"delete -f": "--yes",
		"--force":   "--yes --overwrite",
		"--yes":     "", // for a command that asks nothing
		"-y":        "",

		"--publish-rate":  "--messages-per-second",
		"--publish-bytes": "--bytes-per-second",
		"--read-bytes":    "--read-bytes-per-second",

		"--partitions": "--slots",
		"--max-age":    "--age",
		"--max-bytes":  "--bytes",
		"--valid-for":  "--ttl",
		"dev --data":   "--dir",
		"topics -l":    "",
		"topics -R":    "--depth=0",
	},
}
