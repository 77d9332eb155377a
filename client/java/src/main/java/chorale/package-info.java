/** A client for Chorale, a replicated publish/subscribe log. Begin with {@link chorale.Client}. */
package chorale;
