package tip

// AddEntry adds an index entry without a message, for measurements.
func (t *Tip) AddEntry(partition, topic uint32) {
	g := t.current.Load()
	g.index.add(&g.ring, partition, topic, g.ring.position())
}

// PublishEntries makes these entries visible.
func (t *Tip) PublishEntries() { t.current.Load().index.publish() }
