//! Closing all labs affects the whole process, so this test has a program of its own. It needs root.

mod privileged {
    use std::process::Command;

    use anyhow::Result;
    use d7y_rig::interrupt;
    use d7y_rig::lab::Lab;
    use d7y_rig::places::Places;

    #[test]
    fn no_lab_opens_after_an_interrupt() -> Result<()> {
        let lab = Lab::open(Places::find()?)?;
        let sleeper = lab.start("sleeper", Command::new("sleep").arg("600"))?;
        interrupt::close_all();
        assert!(sleeper.ended().is_some());
        let refusal = Lab::open(Places::find()?).err().map(|error| error.to_string());
        assert_eq!(refusal.as_deref(), Some("the lab is closing"));
        Ok(())
    }
}
