# redis-cli and redis-benchmark with TLS. openssl makes the certificates, as users do.

set ::certs [new_dir]

# Runs openssl in the directory of the certificates.
proc openssl {args} {
    exec sh -c {cd "$1" && shift && exec openssl "$@"} sh $::certs {*}$args 2>@1
}

# Makes a certificate without extensions. Older versions of openssl give it X.509 version 1.
proc make_certificate {name} {
    openssl req -newkey rsa:2048 -nodes -subj /CN=$name -keyout $name.key -out $name.csr
    openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 -out $name.crt
}

openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=authority -keyout ca.key -out ca.crt
make_certificate server
make_certificate client
openssl rsa -in server.key -aes256 -passout pass:1234 -out encrypted.key

proc tls_directives {port} {
    list tls-port $port tls-cert-file $::certs/server.crt tls-key-file $::certs/server.key \
        tls-ca-cert-file $::certs/ca.crt
}

# Runs redis-cli or redis-benchmark with TLS.
proc with_tls {program port args} {
    exec $program -p $port --tls --cacert $::certs/ca.crt --cert $::certs/client.crt \
        --key $::certs/client.key {*}$args < /dev/null 2>@1
}

set port [free_port]
with_server [tls_directives $port] {
    test "redis-cli --tls" {
        assert_equal OK [with_tls redis-cli $port SET k v]
        assert_equal v [with_tls redis-cli $port GET k]
        r SET long [string repeat x 3000000]
        assert_equal 3000000 [string length [with_tls redis-cli $port GET long]]
        assert_match "*name=tls,bind=127.0.0.1,port=$port*" [r INFO server]
        assert_match "*Ready to accept connections tls*" [read_file [srv log]]
    }

    test "redis-benchmark --tls" {
        set output [with_tls redis-benchmark $port -n 2000 -P 16 -t set,get --csv]
        assert_match "*\"SET\"*\"GET\"*" $output
    }

    test "a client without a certificate is refused" {
        catch {exec redis-cli -p $port --tls --cacert $::certs/ca.crt PING < /dev/null 2>@1} output
        assert_match "*rror*" $output
    }

    test "a client with a key on the curve P-521" {
        openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=curve \
            -keyout curve.key -out curve.csr
        openssl x509 -req -in curve.csr -CA ca.crt -CAkey ca.key -days 2 -out curve.crt
        set curve [list --cert $::certs/curve.crt --key $::certs/curve.key]
        assert_equal PONG [with_tls redis-cli $port {*}$curve PING]
    }

    test "an authority with a key on the curve P-521" {
        foreach name {good forged} {
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -days 2 \
                -subj /CN=curves -keyout $name.key -out $name.crt
        }
        r CONFIG SET tls-ca-cert-file $::certs/good.crt
        foreach hash {sha256 sha384 sha512} {
            foreach name {good forged} reply {PONG *rror*} {
                openssl x509 -req -in client.csr -CA $name.crt -CAkey $name.key -$hash -out new.crt
                catch {with_tls redis-cli $port --cert $::certs/new.crt PING} output
                assert_match $reply $output
            }
        }
        r CONFIG SET tls-ca-cert-file $::certs/ca.crt
    }

    test "an encrypted private key" {
        assert_error "*Unable to update TLS configuration*" {
            r CONFIG SET tls-key-file $::certs/encrypted.key
        }
        assert_equal OK [r CONFIG SET tls-key-file-pass 1234]
        assert_equal OK [r CONFIG SET tls-key-file $::certs/encrypted.key]
        assert_equal PONG [with_tls redis-cli $port PING]
    }
}
