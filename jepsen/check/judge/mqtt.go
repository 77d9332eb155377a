package judge

import "chorale/jepsen/history"

// OfMQTT lists what Judge also checks if the run has MQTT clients.
// The findings come from check.MQTT. The functions below count what was checked, so that an empty run can't pass.
// Each entry has a name, a promise, what is counted, the findings that break the promise, and the counting function.
var OfMQTT = []Invariant{
	{
		"mqtt-qos", "Acknowledged MQTT messages are stored, and only once with QoS 2.", "acknowledged MQTT messages",
		[]string{"mqtt-publish"}, mqttPublishes,
	},
	{
		"mqtt-deliveries", "Sessions get all their messages in order, and only once with QoS 2.", "MQTT deliveries",
		[]string{"mqtt-delivery"}, mqttDeliveries,
	},
	{
		"mqtt-sessions", "A session lasts, and never has two owners.", "MQTT connections",
		[]string{"mqtt-session", "mqtt-owner"}, mqttSessions,
	},
	{"mqtt-wills", "Each will is published once.", "due wills", []string{"mqtt-will"}, mqttWills},
	{
		"mqtt-retained", "Each node delivers the right retained messages.", "reads of retained messages",
		[]string{"mqtt-retained"}, mqttRetained,
	},
}

func mqttPublishes(t *trial, v *Verdict) {
	v.Checked = count(t.History.MQTT.Publishes, func(p history.Publish) bool { return p.Return != 0 })
}

func mqttDeliveries(t *trial, v *Verdict) {
	for _, c := range t.History.MQTT.Connections {
		v.Checked += count(c.Deliveries, func(d history.Delivery) bool { return !d.Retained })
	}
}

func mqttSessions(t *trial, v *Verdict) {
	v.Checked = count(t.History.MQTT.Connections, func(c history.Connection) bool { return c.Accepted != 0 })
}

// mqttWills counts the wills that the cluster had to publish. A missing one proves nothing unless the run has waited.
func mqttWills(t *trial, v *Verdict) {
	v.Checked = len(t.History.MQTT.DueWills())
	if !t.History.MQTT.Awaited {
		v.WhyUnknown = "the MQTT clients haven't finished after the run"
	}
}

// mqttRetained counts the complete reads. MQTT doesn't say where the retained messages end, so a client publishes a
// marker to itself, and records it when it arrives.
func mqttRetained(t *trial, v *Verdict) {
	v.Checked = count(t.History.MQTT.Connections, func(c history.Connection) bool { return c.Marker != "" })
}
