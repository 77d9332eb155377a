// Package mirror tests chorale mirror between two clusters of real processes, with a delay between them. It has only
// tests. make mirror-faults kills nodes and mirrors at random, and make mirror-rate measures the rate. TestMonth runs
// a whole shop on both clusters.
package mirror
