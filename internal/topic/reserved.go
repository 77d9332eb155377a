package topic

// Chorale keeps some of its own data in topics. Their names begin with an underscore and are called reserved. All other
// names are ordinary. The rest of the code asks this file instead of spelling such names.

// mark begins all reserved names.
const mark = '_'

// Chorale's own topics. The stream has no other reserved names, and only the cluster itself publishes to these.
const (
	Audit     = "_audit"     // the audit log
	Deletions = "_deletions" // one record for each deletion, which gives it a seq
)

// Reserved reports whether a name belongs to Chorale, or whether a filter is for such names. A filter matches either
// only reserved names or only ordinary ones. So one that begins with a wildcard matches no reserved name.
func Reserved(nameOrFilter string) bool { return nameOrFilter != "" && nameOrFilter[0] == mark }

// Builtin reports whether the first level of a name or filter is one of Chorale's own topics. A reserved name that
// isn't built in, such as _orders, can never exist.
func Builtin(nameOrFilter string) bool {
	root := Head(nameOrFilter, 1)
	return root == Audit || root == Deletions
}

// Everything returns the filters that together match every message of the stream, in canonical order.
func Everything() []string {
	return []string{subtree, Audit + "/" + subtree, Deletions + "/" + subtree}
}

// EveryTopic returns the set of the filters of Everything.
func EveryTopic() *Filters {
	f, _ := ParseFilters(Everything()...) // they are valid
	return f
}

// CheckPublishable is like Validate, but also refuses a reserved name.
func CheckPublishable(name string) error {
	if err := Validate(name); err != nil {
		return err
	}
	if Reserved(name) {
		return invalid(ErrTopic, name, "names that begin with '_' are reserved for Chorale; choose another name")
	}
	return nil
}
