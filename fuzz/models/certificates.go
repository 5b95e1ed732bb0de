package main

import (
	"cmp"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// A class of differences, and the messages by which the side that rejects gives it away.
type difference struct {
	class    string
	messages []string
}

var onlyGoAccepts = []difference{
	{"malformed DER that it skips", []string{"BadEncoding", "is malformed"}},
	{"an empty list of name constraints beside another", []string{"malformed name constraints"}},
	{"a policy that Conclave would have to evaluate", []string{"maps anyPolicy", "requires an explicit policy"}},
	{"a constraint that is neither critical nor supported", []string{"unsupported name constraints"}},
	{"an empty domain under name constraints", []string{"@), which", "DNSName(), which"}},
	{"an excluded IPv4 address in the form of IPv6", []string{"IPAddress(00:00:00:00:00:00:00:00:00:00:ff:ff:"}},
	{"extensions before X.509 v3, which it ignores", []string{"has an invalid version"}},
}

// Errors of Go's parser in a certificate that a CA has signed, or that is in the CA file. Those in
// what a CA permits, such as its constraints and key usages, are left out, so that each gets a look.
var onlyGoCannotParse = []difference{
	{"an invalid key, which then cannot sign the handshake", []string{"public key", "subjectPublicKey", "key encoded"}},
	{"a malformed issuer or subject", []string{"RDNSequence", "malformed issuer"}},
	{"a malformed extension that Conclave does not use", []string{
		"key identifier", "CRL distribution", "authority info", "certificate policies", "cannot parse URI",
	}},
	{"a malformed signature or algorithm that is not used", []string{"signature", "algorithm identifier"}},
	{"a loose encoding of a tag, number, date or OID", []string{"x509: malformed"}},
}

// Basic constraints in hexadecimal, up to a CA flag that is neither 00 nor ff.
var looseTrue = regexp.MustCompile(`0603551d13(0101..)?04..30..0101(0[^0]|f[^f]|[^0f].)`)

func compareChain(ours verdict) (string, error) {
	leaf, badLeaf := x509.ParseCertificate(ours.Leaf)
	intermediates, badIntermediate := pool(ours.Intermediates)
	roots, badRoot := pool(ours.Roots)
	options := x509.VerifyOptions{
		DNSName: ours.Input, Intermediates: intermediates, Roots: roots, CurrentTime: time.Unix(ours.Now, 0),
	}
	if ours.Input == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	err := badLeaf
	if err == nil {
		_, err = leaf.Verify(options)
	}
	// crypto/tls also fails at an intermediate that it cannot parse, but skips such a root.
	accepts := err == nil && badIntermediate == nil
	unparsed := cmp.Or(badLeaf, errors.Join(badIntermediate, badRoot))
	switch {
	case ours.Error != "" && !accepts:
		return bothReject, nil
	case ours.Error != "":
		// After it has skipped a root, Conclave may report the fault of another with the same name.
		options.Roots, _ = pool(ours.ParsedRoots)
		if _, err := leaf.Verify(options); err != nil {
			return "only Go accepts: a root that Conclave cannot parse", nil
		}
		all := append(append([][]byte{ours.Leaf}, ours.Intermediates...), ours.Roots...)
		if containsAny(ours.Error, "has a malformed subjectAltName") && slices.ContainsFunc(all, hasUndecodedName) {
			return "only Go accepts: a malformed alternative name of a type that it does not decode", nil
		}
		if class := classify(ours.Error, onlyGoAccepts); class != "" {
			return "only Go accepts: " + class, nil
		}
	case err == nil && leaf.Subject.CommonName != ours.Result:
		err = fmt.Errorf("the common name is %q", leaf.Subject.CommonName)
	case accepts:
		return bothAccept, nil
	case err == nil:
		return "only Conclave accepts: a malformed certificate that is sent but not needed", nil
	case badLeaf != nil && containsAny(badLeaf.Error(), "constraint", "Constraints"):
		return "only Conclave accepts: malformed constraints in a leaf, where they have no effect", nil
	case unparsed != nil && containsAny(unparsed.Error(), "invalid basic constraints") &&
		looseTrue.MatchString(fmt.Sprintf("%x %x", ours.Intermediates, ours.Roots)):
		return "only Conclave accepts: CA:TRUE as another byte than 0xff, as in BER", nil
	case unparsed != nil:
		if class := classify(unparsed.Error(), onlyGoCannotParse); class != "" {
			return "only Conclave accepts: " + class, nil
		}
	}
	const format = "%v; unparsed: %v\n  leaf %x\n  intermediates %x\n  roots %x"
	return "", fmt.Errorf(format, err, unparsed, ours.Leaf, ours.Intermediates, ours.Roots)
}

// Whether the certificate has more alternative names than Go has decoded.
func hasUndecodedName(der []byte) bool {
	it, err := x509.ParseCertificate(der)
	if err != nil {
		return false
	}
	decoded := len(it.DNSNames) + len(it.EmailAddresses) + len(it.IPAddresses) + len(it.URIs)
	return slices.ContainsFunc(it.Extensions, func(extension pkix.Extension) bool {
		var names []asn1.RawValue
		_, err := asn1.Unmarshal(extension.Value, &names)
		return extension.Id.String() == "2.5.29.17" && err == nil && len(names) > decoded
	})
}

func classify(message string, known []difference) string {
	for _, it := range known {
		if containsAny(message, it.messages...) {
			return it.class
		}
	}
	return ""
}

// Returns the certificates that can be parsed, and the errors of the others.
func pool(all [][]byte) (parsed *x509.CertPool, failed error) {
	parsed = x509.NewCertPool()
	for _, der := range all {
		if certificate, err := x509.ParseCertificate(der); err != nil {
			failed = errors.Join(failed, err)
		} else {
			parsed.AddCert(certificate)
		}
	}
	return parsed, failed
}
